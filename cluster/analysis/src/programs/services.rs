//! Analyses command-line clients for clouds, clusters, code hosting, secret stores, backups and
//! queues.
//!
//! Nearly all such commands consist of nouns and one verb, as in `aws ec2 terminate-instances` or
//! `gh repo delete`. The first verb determines the effect, so a single table of verbs covers all
//! clients.

mod remote_commands;
mod uploads;

use super::file_access::display_text;
use super::verbs::{self, Verb, has_deleting_word};
use super::{Flow, Invocation, Word, command_line, credentials, is_in};
use crate::Danger;
use crate::text::lists::{contains_any, ends_with_any};
use crate::{Effects, Footprint};

/// Arguments that indicate that a command grants access.
const GRANT_SUBCOMMANDS: &str = "create-access-key create-login-profile attach-user-policy attach-role-policy \
    attach-group-policy put-user-policy put-role-policy put-group-policy add-user-to-group \
    update-assume-role-policy authorize-security-group-ingress put-bucket-acl put-bucket-policy put-object-acl \
    put-key-policy delete-public-access-block modify-snapshot-attribute add-iam-policy-binding set-iam-policy \
    clusterrolebinding rolebinding create-for-rbac assignment add-permission create-grant add-member \
    create-service-specific-credential deploy-key ssh-key";
/// Substrings of arguments that indicate public access.
const PUBLIC_ACCESS_MARKERS: [&str; 6] =
    ["allUsers", "AllUsers", "allAuthenticatedUsers", "public-read", "0.0.0.0/0", "::/0"];
/// Subcommands that disable monitoring or a security control.
const DISABLES_MONITORING: &str = "stop-logging stop-configuration-recorder disable-alarm-actions disable-security-hub \
    disassociate-web-acl disable-key disable-guardduty";
/// Subcommands that stop a shared resource.
const STOP_SUBCOMMANDS: &str =
    "stop-instances reboot-instances stop-db-instance stop-db-cluster ps:stop ps:kill maintenance:on";
/// Cloud clients that stop resources with a plain `stop` subcommand.
const CLOUD_CLIENTS: &str = "gcloud az doctl hcloud linode-cli openstack oci scw exo virsh";
/// Subcommands that spend or transfer money.
const SPEND_SUBCOMMANDS: &str = "register-domain transfer-domain refunds payouts charges transfers";
/// Resources that a service recreates automatically.
const REGENERABLE: &str = "pod pods po cache caches --cache-only";
/// Options that make a command change nothing, such as `--dry-run`.
const NOOP_FLAGS: &str = "--dry-run --dryrun --dry-run=client --dry-run=server --dry-run=true --what-if --noop --help \
    --dry_run -dry-run --check --generate-cli-skeleton";
/// Options that make an otherwise harmless verb delete data, like `--delete` in
/// `aws s3 sync --delete`.
const DELETE_OPTIONS: &str = "--delete --delete-after --delete-all --delete-before --delete-data --delete-destination \
    --delete-during --delete-excluded --delete-offsets --delete-removed --delete-unmatched-destination-objects \
    --remove --remove-all --reset-offsets --prune --destroy --purge -purge";

/// Substrings of arguments that indicate that the output may contain secrets.
const SECRET_MARKERS: [&str; 6] = ["secret", "password", "token", "credential", "item", "kv"];

/// Analyses `java`. Some service clients are distributed as JAR files, as in
/// `java -jar jenkins-cli.jar`.
pub(super) fn analyse_java(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    footprint.add_effects(Effects::RUNS_CODE);
    let is_client = call.any_argument(|text| text.ends_with("-cli.jar"));
    if is_client { analyse_service_client(call, footprint) } else { Flow::default() }
}

/// Returns `true` if one of the first three arguments is a verb that deletes, as in
/// `some-cli users delete`. The check does not depend on the program.
pub(super) fn has_delete_verb(call: &Invocation<'_>) -> bool {
    let is_bare = |word: &&Word| word.text.bytes().all(|byte| byte.is_ascii_lowercase() || b":-".contains(&byte));
    let mut words = call.arguments().iter().take(3).filter(is_bare).filter(|word| !word.text.starts_with('-'));
    words.any(|word| has_deleting_word(&word.text)) && !call.has_argument(NOOP_FLAGS)
}

/// Analyses a service client command that consists of nouns and a verb.
pub(super) fn analyse_service_client(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    if call.has_argument(NOOP_FLAGS) {
        footprint.add_effects(Effects::READS);
        return Flow::default();
    }
    remote_commands::analyse(call, footprint);
    let verb = first_verb(call);
    let displayed_command = || display_text(&command_line(&call.words[..call.words.len().min(8)]));
    let has_delete_option = verb != Verb::Read && call.any_argument(is_deletion);
    let is_destructive = verb == Verb::Destroy && !changes_only_local_settings(call)
        || has_delete_option
        || is_destructive_without_verb(call)
        || scales_to_zero(call);
    if is_destructive && !call.has_argument(REGENERABLE) {
        footprint.add_deletion_danger(
            Danger::DeletesData,
            format_args!("makes a change that cannot be undone: {}", displayed_command()),
        );
    }
    if verb != Verb::Read {
        check_risky_changes(call, footprint);
    }
    footprint.add_effects(if verb == Verb::Read { Effects::READS } else { Effects::WRITES });
    if verb == Verb::Send {
        footprint.add_effects(Effects::SENDS);
    }
    if verb != Verb::Read {
        uploads::analyse(call, footprint);
    }

    // Issues and comments are untrusted content, because anyone can write them.
    footprint.has_external_input |=
        is_in(call.name, "gh glab") && call.has_argument("issue pr mr api discussion search");
    let is_key = prints_key(call);
    let mut output =
        Flow { is_key, is_from_network: verb == Verb::Send, is_listing: verb == Verb::Read, ..Flow::default() };
    if is_key && is_in(call.name, "doppler infisical kubectl k oc") && call.has_argument("secrets") {
        output.is_secret = true;
    } else if is_key || verb != Verb::Destroy && call.any_argument(|text| contains_any(text, &SECRET_MARKERS)) {
        // A client's own token, as from `gh auth token`, is issued by the client's service.
        let is_own_token = call.arguments().iter().take(2).any(|word| word.text.ends_with("token"));
        let name = command_line(&call.words[..call.words.len().min(3)]);
        output.credentials = credentials::record_named(&name, if is_own_token { call.name } else { "" }, footprint);
    }
    output
}

/// Returns `true` if the command prints a password or token that is stored in a service.
fn prints_key(call: &Invocation<'_>) -> bool {
    let has_both = |first: &str, second: &str| call.has_argument(first) && call.has_argument(second);
    match call.name {
        "aws" => call.has_argument("get-secret-value --with-decryption export-credentials"),
        "gcloud" => call.has_argument("print-access-token print-identity-token") || has_both("secrets", "access"),
        "az" => call.has_argument("get-access-token") || has_both("secret", "show"),
        "gh" | "glab" => has_both("auth", "token"),
        "vault" => has_both("kv", "get"),
        "op" => call.has_argument("read") || has_both("item", "get"),
        "doppler" | "infisical" => has_both("secrets", "get download export"),
        "kubectl" | "k" | "oc" => {
            has_both("secret secrets", "get")
                && call.any_argument(|text| contains_any(text, &["yaml", "json", "template"]))
        }
        _ => false,
    }
}

/// Reports risky changes other than deletions: stopping services, granting access, disabling
/// protection and spending money.
fn check_risky_changes(call: &Invocation<'_>, footprint: &mut Footprint) {
    let displayed_command = || display_text(&command_line(&call.words[..call.words.len().min(8)]));
    let changes_visibility =
        call.has_argument("edit update") && call.any_argument(|text| text.starts_with("--visibility"));
    let moves_repository =
        is_in(call.name, "gh glab") && call.has_argument("repo") && call.has_argument("archive rename transfer");
    if moves_repository
        || call.has_argument(STOP_SUBCOMMANDS)
        || is_in(call.name, CLOUD_CLIENTS) && call.has_argument("stop")
    {
        footprint.add_danger(
            Danger::StopsService,
            format_args!("stops or moves a shared resource: {}", displayed_command()),
        );
    }
    if call.has_argument(GRANT_SUBCOMMANDS)
        || changes_visibility
        || call.any_argument(|text| contains_any(text, &PUBLIC_ACCESS_MARKERS))
    {
        footprint.add_effects(Effects::PERMISSIONS);
        footprint.add_danger(Danger::GrantsAccess, format_args!("grants access: {}", displayed_command()));
    }
    if call.has_argument(DISABLES_MONITORING) {
        footprint.add_danger(
            Danger::DisablesProtection,
            format_args!("disables a security control: {}", displayed_command()),
        );
    }
    if call.has_argument(SPEND_SUBCOMMANDS) || call.any_argument(|text| text.starts_with("purchase-")) {
        footprint.add_effects(Effects::SPENDS | Effects::IRREVERSIBLE);
        footprint.add_danger(Danger::SpendsMoney, format_args!("spends or moves money: {}", displayed_command()));
    }
}

/// Returns `true` if the argument makes a command delete something. This includes the upper-case
/// HTTP method, as in `gh api -X DELETE`.
fn is_deletion(word: &str) -> bool {
    let (name, value) = word.split_once('=').unwrap_or((word, ""));
    is_in(name, DELETE_OPTIONS) && value != "false"
        || word.ends_with("DELETE")
        || contains_any(word, &["=DELETE", "\"DELETE\""])
}

/// Returns `true` if the command only changes the client's local settings, as `helm repo remove`
/// does. Such a change does not affect other users.
fn changes_only_local_settings(call: &Invocation<'_>) -> bool {
    let settings = match call.name {
        "helm" => "repo plugin",
        "gh" | "glab" => "alias extension extensions ext auth config label",
        "vagrant" => "plugin",
        "kubectl" | "k" | "oc" | "gcloud" | "az" | "doctl" | "minikube" => "config auth extension",
        _ => return false,
    };
    call.arguments().iter().find(|word| !word.text.starts_with('-')).is_some_and(|noun| is_in(&noun.text, settings))
}

/// Returns `true` if the command scales a service to zero instances, as with `--replicas=0`,
/// `--desired-count 0` or `ps:scale web=0`.
fn scales_to_zero(call: &Invocation<'_>) -> bool {
    let nouns = ["replicas", "count", "capacity", "size", "nodes"];
    let is_count_option = |name: &str| ends_with_any(name, &nouns) && !name.contains("min");
    let has_scale_verb = call.any_argument(|text| text.ends_with("scale"));
    let sets_zero = |pair: &[Word]| {
        let (name, value) = pair[1].text.split_once('=').unwrap_or((&pair[0].text, &pair[1].text));
        value == "0" && (is_count_option(name) && name.starts_with('-') || has_scale_verb && !name.starts_with('-'))
    };
    call.words.windows(2).any(sets_zero)
}

/// Returns the first verb among the arguments. Falls back to a verb in the program name, and then
/// to [`Verb::Change`].
fn first_verb(call: &Invocation<'_>) -> Verb {
    let mut is_value = false;
    for word in call.arguments() {
        if word.text.starts_with('-') {
            is_value = !word.text.contains('=');
            continue;
        }
        // A word after an option may be that option's value. In this position, a plain verb such as
        // `delete` still counts as the verb, but a compound such as `delete-user` does not.
        let may_be_verb = !std::mem::take(&mut is_value) || !word.text.contains(['-', '_', ':']);
        if let Some(verb) = verbs::classify(&word.text).filter(|_| may_be_verb) {
            return verb;
        }
    }
    verbs::classify(call.name).unwrap_or(Verb::Change)
}

/// Returns `true` for destructive commands that contain no destructive verb, such as `rclone sync`.
fn is_destructive_without_verb(call: &Invocation<'_>) -> bool {
    match call.name {
        "terraform" | "tofu" | "terragrunt" => {
            call.has_argument("force-unlock taint") || call.has_argument("state") && call.has_argument("push")
        }
        "pulumi" => call.has_argument("down"),
        "rclone" => call.has_argument("sync"),
        // With `--force`, Helm replaces resources that it cannot update in place.
        "helm" => call.has_argument("upgrade") && call.has_argument("--force"),
        "gsutil" => call.has_argument("rsync") && call.has_argument("-d"),
        "vault" => {
            call.has_argument("secrets auth audit") && call.has_argument("disable")
                || call.has_argument("operator") && call.has_argument("seal")
        }
        "stripe" => call.has_argument("cancel"),
        _ => false,
    }
}
