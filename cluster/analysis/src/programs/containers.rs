//! Analyses the container tools `docker`, `podman` and `kubectl`, which run other programs and
//! manage persistent data.

use super::args::{Args, CommandOption};
use super::changes::{is_personal, reads, shown};
use super::{Flow, Invocation, UNKNOWN, Word, behind, first_text, services};
use crate::Danger;
use crate::paths::{Kind, PathInfo};
use crate::{Effects, Footprint};

/// The options of `docker run` and `docker exec` that take a value.
const RUN_VALUE_OPTIONS: &str = "a c e h l m p u v w add-host attach cap-add cap-drop cidfile cpus device dns \
    entrypoint env env-file expose gpus hostname ip ipc label log-driver log-opt memory mount name net network pid \
    platform publish pull restart runtime security-opt shm-size stop-signal tmpfs ulimit user userns volume \
    volumes-from workdir index detach-keys n f s namespace container context kubeconfig cluster";
/// The global options (before the subcommand) that take a value.
const GLOBAL_VALUE_OPTIONS: &str = "H c l f p n s host context config log-level file project-name namespace kubeconfig \
    cluster user profile project-directory env-file";

pub(super) fn docker(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let (_, mut rest) = Args::leading(call.words, GLOBAL_VALUE_OPTIONS);
    let is_compose = call.name.ends_with("-compose") || first_text(rest) == "compose";
    // `docker container rm` is the same as `docker rm`, and `docker compose` has its own options
    // before the subcommand.
    while matches!(first_text(rest), "compose" | "container") && first_text(&rest[1..]) != "prune" {
        rest = Args::leading(rest, GLOBAL_VALUE_OPTIONS).1;
    }
    let Some(verb) = rest.first() else { return Flow::default() };
    let noun_verb = (&*verb.text, first_text(&rest[1..]));
    match noun_verb {
        ("run" | "exec" | "create", _) => return run(call, rest, is_compose, found),
        ("cp" | "save" | "export", _) => {
            rest[1..].iter().filter(|word| !word.text.starts_with('-')).for_each(|word| drop(reads(word, found)));
        }
        ("ps" | "images" | "logs" | "inspect" | "version" | "info" | "stats" | "top" | "search", _) | (_, "ls") => {
            found.does(Effects::READS);
            return Flow { names_things: true, ..Flow::default() };
        }
        _ => found.does(Effects::WRITES),
    }
    let args = Args::new(rest, "t timeout filter");
    // An unknown argument may expand to all containers, as in `docker rm $(docker ps -aq)`.
    let may_be_all = rest.iter().any(|word| word.text.contains(UNKNOWN));
    let loses = match noun_verb {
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
    if loses && !args.has("help dry-run") {
        found.destroys(
            Danger::DeletesData,
            format_args!("deletes container data: {} {} {}", call.name, noun_verb.0, shown(noun_verb.1)),
        );
    }
    Flow::default()
}

/// Analyses `docker run IMAGE COMMAND` and `docker exec CONTAINER COMMAND`.
fn run(call: &Invocation<'_>, words: &[Word], is_compose: bool, found: &mut Footprint) -> Flow {
    let (args, rest) = Args::leading(words, RUN_VALUE_OPTIONS);
    let opens = |mount: &CommandOption<'_>| {
        let source = mount.value.split(',').find_map(|part| part.strip_prefix("source=").or(part.strip_prefix("src=")));
        let source = source.unwrap_or_else(|| mount.value.split(':').next().unwrap_or_default());
        // A container with access to the Docker socket can start other containers that mount any
        // host file.
        source.starts_with('/') && (PathInfo::of(&Word::from(source)).path == "/" || source.ends_with("docker.sock"))
    };
    if !is_compose && (args.has("privileged") || args.all("v volume mount").any(opens)) {
        found.does(Effects::PERMISSIONS);
        found.danger(Danger::GrantsAccess, "gives a container access to all files on this host");
    }
    let entry = args.value("entrypoint").map(Word::from);
    let command: Vec<Word> = entry.into_iter().chain(rest.iter().skip(1).cloned()).collect();
    call.runs(&command, call.input, found)
}

pub(super) fn kubectl(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let (_, rest) = Args::leading(call.words, GLOBAL_VALUE_OPTIONS);
    let verb = first_text(rest);
    match verb {
        "exec" | "run" => {
            let command = behind(rest, "--").or(Args::leading(rest, RUN_VALUE_OPTIONS).1.get(1..)).unwrap_or_default();
            return if command.is_empty() { Flow::default() } else { call.runs(command, call.input, found) };
        }
        "cp" => {
            let args = Args::new(rest, GLOBAL_VALUE_OPTIONS);
            if let [from, .., to] = args.operands[..]
                && to.text.contains(':')
                && is_personal(&found.locate(from), found)
            {
                found.does(Effects::SENDS);
                found.danger(Danger::SendsFiles, format_args!("copies {} to a cluster", shown(&from.text)));
            }
            let is_secret =
                rest.iter().map(PathInfo::of).any(|path_info| path_info.kind != Kind::Unknown && path_info.is_secret());
            return Flow { is_secret, ..Flow::default() };
        }
        "scale" if call.says("--replicas=0") => {}
        "drain" => {}
        "replace" if call.says("--force") => {}
        // Deleting one pod is harmless, but deleting all pods at once stops the service.
        "delete" if call.says("--all -A --all-namespaces --force") && !call.says("--dry-run=client") => {}
        _ => return services::manage(call, found),
    }
    found.does(Effects::WRITES | Effects::DELETES);
    found.danger(Danger::DeletesData, format_args!("stops or deletes resources in bulk: kubectl {verb}"));
    Flow::default()
}
