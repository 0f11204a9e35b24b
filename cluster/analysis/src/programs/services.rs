//! Analyses command-line clients for clouds, clusters, code hosting, secret stores, backups and
//! queues.
//!
//! Nearly all such commands consist of nouns and one verb, as in `aws ec2 terminate-instances` or
//! `gh repo delete`. The first verb determines the effect, so a single table of verbs covers all
//! clients.

mod inside;
mod uploads;

use super::changes::shown;
use super::verbs::{self, Verb, destroys};
use super::{Flow, Invocation, Word, credentials, is_in, spaced};
use crate::Danger;
use crate::text::lists::{contains_any, ends_with_any};
use crate::{Effects, Footprint};

/// Arguments that indicate that a command grants access.
const GRANTS: &str = "create-access-key create-login-profile attach-user-policy attach-role-policy \
    attach-group-policy put-user-policy put-role-policy put-group-policy add-user-to-group \
    update-assume-role-policy authorize-security-group-ingress put-bucket-acl put-bucket-policy put-object-acl \
    put-key-policy delete-public-access-block modify-snapshot-attribute add-iam-policy-binding set-iam-policy \
    clusterrolebinding rolebinding create-for-rbac assignment add-permission create-grant add-member \
    create-service-specific-credential deploy-key ssh-key";
/// Substrings of arguments that indicate public access.
const EVERYBODY: [&str; 6] = ["allUsers", "AllUsers", "allAuthenticatedUsers", "public-read", "0.0.0.0/0", "::/0"];
/// Subcommands that disable monitoring or a security control.
const DISABLES_MONITORING: &str = "stop-logging stop-configuration-recorder disable-alarm-actions disable-security-hub \
    disassociate-web-acl disable-key disable-guardduty";
/// Subcommands that stop a shared resource.
const STOPS: &str = "stop-instances reboot-instances stop-db-instance stop-db-cluster ps:stop ps:kill maintenance:on";
/// Cloud clients that stop resources with a plain `stop` subcommand.
const CLOUDS: &str = "gcloud az doctl hcloud linode-cli openstack oci scw exo virsh";
/// Subcommands that spend or transfer money.
const SPENDS: &str = "register-domain transfer-domain refunds payouts charges transfers";
/// Resources that a service recreates automatically.
const REGENERABLE: &str = "pod pods po cache caches --cache-only";
/// Options that make a command change nothing, such as `--dry-run`.
const NOOP_FLAGS: &str = "--dry-run --dryrun --dry-run=client --dry-run=server --dry-run=true --what-if --noop --help \
    --dry_run -dry-run --check --generate-cli-skeleton";
/// Options that make an otherwise harmless verb delete data, like `--delete` in
/// `aws s3 sync --delete`.
const DELETIONS: &str = "--delete --delete-after --delete-all --delete-before --delete-data --delete-destination \
    --delete-during --delete-excluded --delete-offsets --delete-removed --delete-unmatched-destination-objects \
    --remove --remove-all --reset-offsets --prune --destroy --purge -purge";

/// Substrings of arguments that indicate that the output may contain secrets.
const SECRETS: [&str; 6] = ["secret", "password", "token", "credential", "item", "kv"];

/// Analyses `java`. Some service clients are distributed as JAR files, as in
/// `java -jar jenkins-cli.jar`.
pub(super) fn jar(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    found.does(Effects::RUNS_CODE);
    let is_client = call.any(|text| text.ends_with("-cli.jar"));
    if is_client { manage(call, found) } else { Flow::default() }
}

/// Returns `true` if one of the first three arguments is a verb that deletes, as in
/// `some-cli users delete`. The check does not depend on the program.
pub(super) fn has_delete_verb(call: &Invocation<'_>) -> bool {
    let is_bare = |word: &&Word| word.text.bytes().all(|byte| byte.is_ascii_lowercase() || b":-".contains(&byte));
    let mut words = call.rest().iter().take(3).filter(is_bare).filter(|word| !word.text.starts_with('-'));
    words.any(|word| destroys(&word.text)) && !call.says(NOOP_FLAGS)
}

/// Analyses a service client command that consists of nouns and a verb.
pub(super) fn manage(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    if call.says(NOOP_FLAGS) {
        found.does(Effects::READS);
        return Flow::default();
    }
    inside::read(call, found);
    let verb = verb(call);
    let command = || shown(&spaced(&call.words[..call.words.len().min(8)]));
    let by_option = verb != Verb::Read && call.any(is_deletion);
    let ends = verb == Verb::Destroy && !is_own(call) || by_option || is_special(call) || scales_to_zero(call);
    if ends && !call.says(REGENERABLE) {
        found.destroys(Danger::DeletesData, format_args!("makes a change that cannot be undone: {}", command()));
    }
    if verb != Verb::Read {
        changes(call, found);
    }
    found.does(if verb == Verb::Read { Effects::READS } else { Effects::WRITES });
    if verb == Verb::Send {
        found.does(Effects::SENDS);
    }
    if verb != Verb::Read {
        uploads::read(call, found);
    }

    // Issues and comments are untrusted content, because anyone can write them.
    found.has_foreign_input |= is_in(call.name, "gh glab") && call.says("issue pr mr api discussion search");
    let is_key = shows_key(call);
    let mut output =
        Flow { is_key, is_foreign: verb == Verb::Send, names_things: verb == Verb::Read, ..Flow::default() };
    if is_key && is_in(call.name, "doppler infisical kubectl k oc") && call.says("secrets") {
        output.is_secret = true;
    } else if is_key || verb != Verb::Destroy && call.any(|text| contains_any(text, &SECRETS)) {
        // A client's own token, as from `gh auth token`, is issued by the client's service.
        let is_own_token = call.rest().iter().take(2).any(|word| word.text.ends_with("token"));
        let name = spaced(&call.words[..call.words.len().min(3)]);
        output.credentials = credentials::named(&name, if is_own_token { call.name } else { "" }, found);
    }
    output
}

/// Returns `true` if the command prints a password or token that is stored in a service.
fn shows_key(call: &Invocation<'_>) -> bool {
    let both = |first: &str, second: &str| call.says(first) && call.says(second);
    match call.name {
        "aws" => call.says("get-secret-value --with-decryption export-credentials"),
        "gcloud" => call.says("print-access-token print-identity-token") || both("secrets", "access"),
        "az" => call.says("get-access-token") || both("secret", "show"),
        "gh" | "glab" => both("auth", "token"),
        "vault" => both("kv", "get"),
        "op" => call.says("read") || both("item", "get"),
        "doppler" | "infisical" => both("secrets", "get download export"),
        "kubectl" | "k" | "oc" => {
            both("secret secrets", "get") && call.any(|text| contains_any(text, &["yaml", "json", "template"]))
        }
        _ => false,
    }
}

/// Reports risky changes other than deletions: stopping services, granting access, disabling
/// protection and spending money.
fn changes(call: &Invocation<'_>, found: &mut Footprint) {
    let command = || shown(&spaced(&call.words[..call.words.len().min(8)]));
    let publishes = call.says("edit update") && call.any(|text| text.starts_with("--visibility"));
    let moves = is_in(call.name, "gh glab") && call.says("repo") && call.says("archive rename transfer");
    if moves || call.says(STOPS) || is_in(call.name, CLOUDS) && call.says("stop") {
        found.danger(Danger::StopsService, format_args!("stops or moves a shared resource: {}", command()));
    }
    if call.says(GRANTS) || publishes || call.any(|text| contains_any(text, &EVERYBODY)) {
        found.does(Effects::PERMISSIONS);
        found.danger(Danger::GrantsAccess, format_args!("grants access: {}", command()));
    }
    if call.says(DISABLES_MONITORING) {
        found.danger(Danger::DisablesProtection, format_args!("disables a security control: {}", command()));
    }
    if call.says(SPENDS) || call.any(|text| text.starts_with("purchase-")) {
        found.does(Effects::SPENDS | Effects::IRREVERSIBLE);
        found.danger(Danger::SpendsMoney, format_args!("spends or moves money: {}", command()));
    }
}

/// Returns `true` if the argument makes a command delete something. This includes the upper-case
/// HTTP method, as in `gh api -X DELETE`.
fn is_deletion(word: &str) -> bool {
    let (name, value) = word.split_once('=').unwrap_or((word, ""));
    is_in(name, DELETIONS) && value != "false"
        || word.ends_with("DELETE")
        || contains_any(word, &["=DELETE", "\"DELETE\""])
}

/// Returns `true` if the command only changes the client's local settings, as `helm repo remove`
/// does. Such a change does not affect other users.
fn is_own(call: &Invocation<'_>) -> bool {
    let settings = match call.name {
        "helm" => "repo plugin",
        "gh" | "glab" => "alias extension extensions ext auth config label",
        "vagrant" => "plugin",
        "kubectl" | "k" | "oc" | "gcloud" | "az" | "doctl" | "minikube" => "config auth extension",
        _ => return false,
    };
    call.rest().iter().find(|word| !word.text.starts_with('-')).is_some_and(|noun| is_in(&noun.text, settings))
}

/// Returns `true` if the command scales a service to zero instances, as with `--replicas=0`,
/// `--desired-count 0` or `ps:scale web=0`.
fn scales_to_zero(call: &Invocation<'_>) -> bool {
    let nouns = ["replicas", "count", "capacity", "size", "nodes"];
    let counts = |name: &str| ends_with_any(name, &nouns) && !name.contains("min");
    let scales = call.any(|text| text.ends_with("scale"));
    let is_nothing = |pair: &[Word]| {
        let (name, value) = pair[1].text.split_once('=').unwrap_or((&pair[0].text, &pair[1].text));
        value == "0" && (counts(name) && name.starts_with('-') || scales && !name.starts_with('-'))
    };
    call.words.windows(2).any(is_nothing)
}

/// Returns the first verb among the arguments. Falls back to a verb in the program name, and then
/// to [`Verb::Change`].
fn verb(call: &Invocation<'_>) -> Verb {
    let mut is_value = false;
    for word in call.rest() {
        if word.text.starts_with('-') {
            is_value = !word.text.contains('=');
            continue;
        }
        // A word after an option may be that option's value. In this position, a plain verb such as
        // `delete` still counts as the verb, but a compound such as `delete-user` does not.
        let is_free = !std::mem::take(&mut is_value) || !word.text.contains(['-', '_', ':']);
        if let Some(verb) = verbs::of(&word.text).filter(|_| is_free) {
            return verb;
        }
    }
    verbs::of(call.name).unwrap_or(Verb::Change)
}

/// Returns `true` for destructive commands that contain no destructive verb, such as `rclone sync`.
fn is_special(call: &Invocation<'_>) -> bool {
    match call.name {
        "terraform" | "tofu" | "terragrunt" => {
            let is_approved = call.says("-auto-approve --auto-approve -destroy");
            let replaces = call.says("force-unlock taint") || call.says("state") && call.says("push");
            call.says("apply") && is_approved || replaces
        }
        "pulumi" => call.says("up") && call.says("--yes -y") || call.says("down"),
        "rclone" => call.says("sync"),
        // With `--force`, Helm replaces resources that it cannot update in place.
        "helm" => call.says("upgrade") && call.says("--force"),
        "gsutil" => call.says("rsync") && call.says("-d"),
        "vault" => {
            call.says("secrets auth audit") && call.says("disable") || call.says("operator") && call.says("seal")
        }
        "stripe" => call.says("cancel"),
        _ => false,
    }
}
