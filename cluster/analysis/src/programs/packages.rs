//! Analyses package managers. Removing a package is usually harmless because it can be reinstalled,
//! but publishing one cannot be undone.

use serde_json::json;

use super::{Flow, Invocation, Word, behind, changes, databases, is_in};
use crate::Danger;
use crate::{Effects, Footprint};

/// Packages that a system needs in order to boot or to accept logins.
const ESSENTIAL: &str = "libc6 glibc systemd systemd-sysv sudo bash coreutils util-linux dpkg apt rpm openssh-server \
    python3 python3-minimal linux-image-amd64 linux-image-generic kernel kernel-core grub-pc grub2 init musl";
/// Options that override the package manager's safety checks when it removes a package.
const FORCE_FLAGS: &str = "--force-all --force-remove-essential --allow-remove-essential --nodeps --force-depends -Rdd";

pub(super) fn manage(call: &Invocation<'_>, publishes: &str, found: &mut Footprint) {
    found.does(Effects::RUNS_CODE | Effects::WRITES);
    let is_rehearsal = call.says("--dry-run -n --help -h");
    if call.says(publishes) && !is_rehearsal {
        found.does(Effects::SENDS | Effects::IRREVERSIBLE);
        found.danger(Danger::Publishes, format_args!("{} publishes or withdraws a package", call.name));
    }
    if call.says("owner access team") && call.says("add grant --add -a") {
        found.does(Effects::PERMISSIONS);
        found.danger(Danger::GrantsAccess, format_args!("{} grants another user permission to publish", call.name));
    }
    let removes = is_in(call.name, "apt apt-get dpkg yum dnf rpm apk pacman zypper")
        && call.says("remove purge erase autoremove --remove --purge -r -P -e -R -Rns -Rs -Rdd del");
    if removes && (call.says(ESSENTIAL) || call.says(FORCE_FLAGS)) {
        found.does(Effects::DELETES);
        found.danger(Danger::DestroysSystem, format_args!("{} may remove an essential package", call.name));
    }
    let tasks = match call.name {
        "make" => Some("Makefile"),
        "npm" | "yarn" | "pnpm" | "bun" => Some("package.json"),
        _ => None,
    };
    if tasks == Some("package.json") {
        sets_scripts(call, found);
    }
    let script =
        call.rest().iter().find(|word| call.name == "bun" && word.text.ends_with(['s']) && word.text.contains('.'));
    for file in tasks.map(Word::from).iter().chain(script) {
        if found.file(&found.locate(file).path).is_sensitive() {
            changes::runs(file, found);
        }
    }
    databases::resets(call, found);
}

/// Analyses the scripts that `npm pkg set` and `npm set-script` write, as edits of `package.json`.
fn sets_scripts(call: &Invocation<'_>, found: &mut Footprint) {
    let mut scripts = Vec::new();
    for word in behind(call.words, "set-script").unwrap_or_default().iter().skip(1) {
        scripts.push(json!({ "script": word.text.as_str() }));
    }
    let assignments = behind(call.words, "pkg").unwrap_or_default().iter().filter_map(|word| word.text.split_once('='));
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
        changes::keeps(&Word::from("package.json"), &edit, found);
    }
}
