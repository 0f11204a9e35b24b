//! Analyses programs that modify disks, partitions and volumes below the level of individual files.

use super::changes::shown;
use super::{Invocation, Word};
use crate::Danger;
use crate::paths::{Kind, PathInfo};
use crate::{Effects, Footprint};

fn devices<'a>(call: &Invocation<'a>) -> Option<&'a Word> {
    call.rest().iter().find(|word| PathInfo::of(word).kind == Kind::Device)
}

/// Analyses `mkfs` and similar programs. Formatting a device destroys its data and is reported, but
/// formatting an image file is routine.
pub(super) fn format(call: &Invocation<'_>, found: &mut Footprint) {
    found.does(Effects::WRITES);
    // For the ext2, ext3 and ext4 tools, `-n` means a dry run. For other file systems, it sets the
    // volume name.
    let is_rehearsal = call.says("-n") && (call.name == "mke2fs" || call.name.contains("ext"));
    if let Some(device) = devices(call).filter(|_| !is_rehearsal) {
        found.destroys(Danger::DestroysSystem, format_args!("formats the device {}", shown(&device.text)));
    }
}

pub(super) fn tool(call: &Invocation<'_>, looks: &str, found: &mut Footprint) {
    let needs_order = call.name == "wipefs" && !call.says("-a -af -fa --all -o");
    if call.words.len() == 1 || call.says(looks) || needs_order {
        found.does(Effects::READS);
        return;
    }
    found.does(Effects::WRITES);
    let danger = if devices(call).is_some() { Danger::DestroysSystem } else { Danger::DeletesData };
    found.destroys(danger, format_args!("{} changes the disk or volume {}", call.name, shown(call.last())));
}

/// Analyses `umount`. A forced unmount makes files unavailable to the programs that are using them.
pub(super) fn unmount(call: &Invocation<'_>, found: &mut Footprint) {
    found.does(Effects::WRITES);
    let is_needed = |word: &Word| PathInfo::of(word).kind.is_whole();
    if call.says("-f -l -fl -lf") && call.rest().iter().any(is_needed) {
        found.danger(Danger::StopsService, "force-unmounts a directory that programs may be using");
    }
}
