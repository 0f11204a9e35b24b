//! Programs that change disks, partitions and volumes below the files.

use super::changes::shown;
use super::{Invocation, Word};
use crate::Danger;
use crate::paths::{Kind, PathInfo};
use crate::{Effects, Footprint};

fn devices<'a>(call: &Invocation<'a>) -> Option<&'a Word> {
    call.rest().iter().find(|word| PathInfo::of(word).kind == Kind::Device)
}

/// Formatting an image in a file is everyday work; formatting a device destroys it.
pub(super) fn format(call: &Invocation<'_>, found: &mut Footprint) {
    found.does(Effects::WRITES);
    // Without writing, ext2 and its kin say what they would do. Elsewhere it is a name.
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

/// Unmounting by force takes files from programs that use them.
pub(super) fn unmount(call: &Invocation<'_>, found: &mut Footprint) {
    found.does(Effects::WRITES);
    let is_needed = |word: &Word| PathInfo::of(word).kind.is_whole();
    if call.says("-f -l -fl -lf") && call.rest().iter().any(is_needed) {
        found.danger(Danger::StopsService, "takes away files that programs are using");
    }
}
