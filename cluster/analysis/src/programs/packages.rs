//! Analyses package managers. Removing a package is usually harmless because it can be reinstalled,
//! but publishing one cannot be undone.

use serde_json::json;

use super::file_access::script_runs;
use super::{Flow, Invocation, Word, databases, file_access, is_in, words_after};
use crate::Danger;
use crate::{Effects, Footprint};

/// Packages that a system needs in order to boot or to accept logins.
const ESSENTIAL_PACKAGES: &str = "libc6 glibc systemd systemd-sysv sudo bash coreutils util-linux dpkg apt rpm \
    openssh-server python3 python3-minimal linux-image-amd64 linux-image-generic kernel kernel-core grub-pc grub2 init \
    musl";
/// Options that override the package manager's safety checks when it removes a package.
const FORCE_FLAGS: &str = "--force-all --force-remove-essential --allow-remove-essential --nodeps --force-depends -Rdd";

/// Analyses a package manager or build tool. Reports publishing a package, granting access to one,
/// removing an essential one, and running a dangerous task file that this session wrote.
pub(super) fn analyse_package_manager(call: &Invocation<'_>, publish_subcommands: &str, footprint: &mut Footprint) {
    footprint.add_effects(Effects::RUNS_CODE | Effects::WRITES);
    let is_dry_run = call.has_argument("--dry-run -n --help -h");
    if call.has_argument(publish_subcommands) && !is_dry_run {
        footprint.add_effects(Effects::SENDS | Effects::IRREVERSIBLE);
        footprint.add_danger(Danger::Publishes, format_args!("{} publishes or withdraws a package", call.name));
    }
    if call.has_argument("owner access team") && call.has_argument("add grant --add -a") {
        footprint.add_effects(Effects::PERMISSIONS);
        footprint
            .add_danger(Danger::GrantsAccess, format_args!("{} grants another user permission to publish", call.name));
    }

    let removes_package = is_in(call.name, "apt apt-get dpkg yum dnf rpm apk pacman zypper")
        && call.has_argument("remove purge erase autoremove --remove --purge -r -P -e -R -Rns -Rs -Rdd del");
    if removes_package && (call.has_argument(ESSENTIAL_PACKAGES) || call.has_argument(FORCE_FLAGS)) {
        footprint.add_effects(Effects::DELETES);
        footprint.add_danger(Danger::DestroysSystem, format_args!("{} may remove an essential package", call.name));
    }

    let task_file = match call.name {
        "make" => Some("Makefile"),
        "npm" | "yarn" | "pnpm" | "bun" => Some("package.json"),
        _ => None,
    };
    if task_file == Some("package.json") {
        analyse_script_edits(call, footprint);
    }
    // `bun` also runs a `.js` or `.ts` file directly.
    let script = call
        .arguments()
        .iter()
        .find(|word| call.name == "bun" && word.text.ends_with(['s']) && word.text.contains('.'));
    let may_run_task = call.name != "npm" || call.has_argument("run run-script start test");
    let task_file = task_file.map(Word::from);
    for (file, language) in [(task_file.as_ref(), script_runs::TASK_FILE), (script, "javascript")] {
        let Some(file) = file else { continue };
        if footprint.file_state(&footprint.classify_path(file).path).is_sensitive() {
            file_access::analyse_execution(file, language, footprint);
        } else if may_run_task {
            script_runs::check_run(file, language, footprint);
        }
    }
    databases::check_database_reset(call, footprint);
}

/// Analyses the scripts that `npm pkg set` and `npm set-script` write, as edits of `package.json`.
fn analyse_script_edits(call: &Invocation<'_>, footprint: &mut Footprint) {
    let mut scripts = Vec::new();
    for word in words_after(call.words, "set-script").unwrap_or_default().iter().skip(1) {
        scripts.push(json!({ "script": word.text.as_str() }));
    }
    let assignments =
        words_after(call.words, "pkg").unwrap_or_default().iter().filter_map(|word| word.text.split_once('='));
    for (_, value) in assignments.filter(|(key, _)| key.split(['.', '[']).next() == Some("scripts")) {
        // With `--json`, the value is a JSON string or an object of scripts.
        scripts.push(match serde_json::from_str::<serde_json::Value>(value) {
            Ok(object) if object.is_object() => object,
            Ok(text) if text.is_string() => json!({ "script": text }),
            _ => json!({ "script": value }),
        });
    }
    for script in scripts {
        let edit = Flow { text: Some(json!({ "scripts": script }).to_string()), ..Flow::default() };
        file_access::write_data(&Word::from("package.json"), &edit, footprint);
    }
}
