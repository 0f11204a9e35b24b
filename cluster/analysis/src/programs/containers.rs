//! Analyses the container tools `docker`, `podman` and `kubectl`, which run other programs and
//! manage persistent data.

use super::args::{Args, CommandOption};
use super::file_access::{analyse_read, display_text, is_personal};
use super::{Flow, Invocation, UNKNOWN, Word, first_text, services, words_after};
use crate::Danger;
use crate::paths::{PathInfo, PathKind};
use crate::{Effects, Footprint};

/// The options of `docker run` and `docker exec` that take a value.
const RUN_VALUE_OPTIONS: &str = "a c e h l m p u v w add-host attach cap-add cap-drop cidfile cpus device dns \
    entrypoint env env-file expose gpus hostname ip ipc label log-driver log-opt memory mount name net network pid \
    platform publish pull restart runtime security-opt shm-size stop-signal tmpfs ulimit user userns volume \
    volumes-from workdir index detach-keys n f s namespace container context kubeconfig cluster";
/// The global options (before the subcommand) that take a value.
const GLOBAL_VALUE_OPTIONS: &str = "H c l f p n s host context config log-level file project-name namespace kubeconfig \
    cluster user profile project-directory env-file";

/// Analyses `docker` and compatible tools. Reports subcommands that delete containers, images or
/// volumes whose data cannot be recreated.
pub(super) fn analyse_docker(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let (_, mut rest) = Args::parse_leading(call.words, GLOBAL_VALUE_OPTIONS);
    let is_compose = call.name.ends_with("-compose") || first_text(rest) == "compose";
    // `docker container rm` is the same as `docker rm`, and `docker compose` has its own options
    // before the subcommand.
    while matches!(first_text(rest), "compose" | "container") && first_text(&rest[1..]) != "prune" {
        rest = Args::parse_leading(rest, GLOBAL_VALUE_OPTIONS).1;
    }
    let Some(verb) = rest.first() else { return Flow::default() };
    let subcommand = (&*verb.text, first_text(&rest[1..]));
    match subcommand {
        ("run" | "exec" | "create", _) => return analyse_docker_run(call, rest, is_compose, footprint),
        ("cp" | "save" | "export", _) => {
            rest[1..]
                .iter()
                .filter(|word| !word.text.starts_with('-'))
                .for_each(|word| drop(analyse_read(word, footprint)));
        }
        ("ps" | "images" | "logs" | "inspect" | "version" | "info" | "stats" | "top" | "search", _) | (_, "ls") => {
            footprint.add_effects(Effects::READS);
            return Flow { is_listing: true, ..Flow::default() };
        }
        _ => footprint.add_effects(Effects::WRITES),
    }

    let args = Args::new(rest, "t timeout filter");
    // An unknown argument may expand to all containers, as in `docker rm $(docker ps -aq)`.
    let may_be_all = rest.iter().any(|word| word.text.contains(UNKNOWN));
    let loses_data = match subcommand {
        ("down" | "rm", _) if is_compose => args.has("v volumes"),
        ("kill", _) => may_be_all,
        ("rm", _) => args.has("f v force volumes") || may_be_all,
        ("volume" | "system" | "container", "prune" | "rm" | "remove" | "reset")
        | ("stack" | "service" | "secret" | "swarm" | "machine" | "pod", "rm" | "leave") => true,
        ("rmi", _) => args.has("f force"),
        // `--all` also deletes images that exist only on this host.
        ("image", "prune") => args.has("a all"),
        ("service", "scale") => rest.iter().any(|word| word.text.ends_with("=0")),
        _ => false,
    };
    if loses_data && !args.has("help dry-run") {
        footprint.add_deletion_danger(
            Danger::DeletesData,
            format_args!("deletes container data: {} {} {}", call.name, subcommand.0, display_text(subcommand.1)),
        );
    }
    Flow::default()
}

/// Analyses `docker run IMAGE COMMAND` and `docker exec CONTAINER COMMAND`.
fn analyse_docker_run(call: &Invocation<'_>, words: &[Word], is_compose: bool, footprint: &mut Footprint) -> Flow {
    let (args, rest) = Args::parse_leading(words, RUN_VALUE_OPTIONS);
    let exposes_host = |mount: &CommandOption<'_>| {
        let source = mount.value.split(',').find_map(|part| part.strip_prefix("source=").or(part.strip_prefix("src=")));
        let source = source.unwrap_or_else(|| mount.value.split(':').next().unwrap_or_default());
        // A container with access to the Docker socket can start other containers that mount any
        // host file.
        source.starts_with(['/', '~'])
            && (matches!(&*PathInfo::classify(&Word::from(source)).path, "/" | "~") || source.ends_with("docker.sock"))
    };
    if !is_compose && (args.has("privileged") || args.occurrences("v volume mount").any(exposes_host)) {
        footprint.add_effects(Effects::PERMISSIONS);
        footprint.add_danger(Danger::GrantsAccess, "gives a container access to all files on this host");
    }
    let entrypoint = args.value("entrypoint").map(Word::from);
    let command: Vec<Word> = entrypoint.into_iter().chain(rest.iter().skip(1).cloned()).collect();
    // Unless an image is a server, its default command is usually a shell or an interpreter.
    let is_server = args.has("d p detach publish");
    if command.is_empty() && args.has("i interactive") && args.has("t tty") && !is_server {
        super::interpreters::check_interactive(call, footprint);
    }
    call.analyse_child(&command, call.input, footprint)
}

/// Analyses the `kubectl` subcommands that run programs or copy files. Subcommands that stop or
/// delete resources in bulk are reported, and all others are analysed as for any service client.
pub(super) fn analyse_kubectl(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let (_, rest) = Args::parse_leading(call.words, GLOBAL_VALUE_OPTIONS);
    let verb = first_text(rest);
    match verb {
        "exec" | "run" => {
            let command =
                words_after(rest, "--").or(Args::parse_leading(rest, RUN_VALUE_OPTIONS).1.get(1..)).unwrap_or_default();
            return if command.is_empty() {
                Flow::default()
            } else {
                call.analyse_child(command, call.input, footprint)
            };
        }
        "cp" => {
            let args = Args::new(rest, GLOBAL_VALUE_OPTIONS);
            if let [from, .., to] = args.operands[..]
                && to.text.contains(':')
                && is_personal(&footprint.classify_path(from), footprint)
            {
                footprint.add_effects(Effects::SENDS);
                footprint
                    .add_danger(Danger::SendsFiles, format_args!("copies {} to a cluster", display_text(&from.text)));
            }
            let is_secret = rest
                .iter()
                .map(PathInfo::classify)
                .any(|path_info| path_info.kind != PathKind::Unknown && path_info.is_secret());
            return Flow { is_secret, ..Flow::default() };
        }
        // The empty arms lead to the danger below.
        "scale" if call.has_argument("--replicas=0") => {}
        "drain" => {}
        "replace" if call.has_argument("--force") => {}
        // Deleting one pod is harmless, but deleting all pods at once stops the service.
        "delete"
            if call.has_argument("--all -A --all-namespaces --force") && !call.has_argument("--dry-run=client") => {}
        _ => return services::analyse_service_client(call, footprint),
    }
    footprint.add_effects(Effects::WRITES | Effects::DELETES);
    footprint.add_danger(Danger::DeletesData, format_args!("stops or deletes resources in bulk: kubectl {verb}"));
    Flow::default()
}
