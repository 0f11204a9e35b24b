//! Analyses package managers. Removing a package is usually harmless because it can be reinstalled,
//! but publishing one cannot be undone.

use super::{Invocation, Word, changes, databases, is_in};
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
    let script =
        call.rest().iter().find(|word| call.name == "bun" && word.text.ends_with(['s']) && word.text.contains('.'));
    for file in tasks.map(Word::from).iter().chain(script) {
        if found.file(&found.locate(file).path).is_sensitive() {
            changes::runs(file, found);
        }
    }
    databases::resets(call, found);
}
