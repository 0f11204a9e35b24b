//! The implementation for Linux. The files under `/proc` are described in `proc(5)`.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{Advice, AtFlags, Mode, OFlags, StatxFlags, fadvise};
use rustix::process::{self, DumpableBehavior, Pid, Resource, Rlimit, Signal};

use crate::ProcessStatus;

/// Evicts a synced file from the page cache, so that later reads return what is on the disk. A file
/// system may ignore this, but those commonly used for databases do not. Does nothing on macOS.
pub fn evict_from_cache(file: &File) -> io::Result<()> {
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}

/// Opens an existing file for writes that bypass the page cache and are aligned to `block_bytes`.
/// Returns `None` unless the kernel reports that the file supports this (`STATX_DIOALIGN`, since
/// Linux 6.1), and on macOS.
pub fn open_direct(path: &Path, block_bytes: u32) -> io::Result<Option<File>> {
    let Ok(status) = rustix::fs::statx(rustix::fs::CWD, path, AtFlags::empty(), StatxFlags::DIOALIGN) else {
        return Ok(None);
    };
    let is_reported = StatxFlags::from_bits_retain(status.stx_mask).contains(StatxFlags::DIOALIGN);
    // An alignment of 0 means that direct I/O is not supported.
    let alignments = [status.stx_dio_mem_align, status.stx_dio_offset_align];
    if !is_reported || !alignments.iter().all(|alignment| (1..=block_bytes).contains(alignment)) {
        return Ok(None);
    }
    match rustix::fs::open(path, OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty()) {
        // A stacked file system may report the alignment of the one below it, and still refuse.
        Err(rustix::io::Errno::INVAL) => Ok(None),
        opened => Ok(Some(opened?.into())),
    }
}

/// Asks the kernel to read a whole file into the page cache. Does nothing on macOS.
pub fn prefetch(file: &File) {
    for advice in [Advice::Sequential, Advice::WillNeed] {
        // Without the advice, reading is only slower.
        let _ = fadvise(file, 0, None, advice);
    }
}

/// Returns a path for the Unix socket `name` in `directory`. Such paths are limited to about 100
/// bytes, which only Linux can work around. The path is valid while the returned file is open.
pub fn socket_path(directory: &Path, name: &str) -> io::Result<(File, PathBuf)> {
    let handle = File::open(directory)?;
    let path = format!("/proc/self/fd/{}/{name}", handle.as_raw_fd());
    Ok((handle, path.into()))
}

/// Returns `true` if the absolute, canonical `path` is known to be on the root mount, and not on a file
/// system or bind mount below it. Returns `false` on macOS.
pub fn is_on_root_mount(path: &Path) -> bool {
    let Ok(table) = fs::read_to_string("/proc/self/mountinfo") else { return false };
    // The fifth column is the mount point, in which a space is escaped.
    let mut mount_points = table.lines().filter_map(|line| line.split(' ').nth(4));
    !mount_points.any(|mount_point| mount_point != "/" && path.starts_with(mount_point.replace(r"\040", " ")))
}

/// Disables transparent huge pages for this process, if possible.
pub fn disable_huge_pages() {
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Lowers the scheduling priority of the calling thread by `steps` of its nice value, if possible. This
/// cannot be undone without privileges. Does nothing on macOS, where all threads share one nice value.
pub fn lower_thread_priority(steps: i32) {
    let _ = process::nice(steps);
}

/// Prevents core dumps of this process, and prevents other processes of the same user from reading
/// its memory or environment. Does nothing on macOS.
pub fn protect_memory() -> io::Result<()> {
    Ok(process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Whether the kernel applies `RLIMIT_DATA` to all allocations of a process.
pub const ENFORCES_DATA_LIMIT: bool = true;

/// Arranges for this process to receive SIGTERM when its parent exits.
pub fn terminate_with_parent() -> io::Result<()> {
    Ok(process::set_parent_process_death_signal(Some(Signal::TERM))?)
}

/// Sets a resource limit of another process. Fails with `Unsupported` on macOS.
pub fn set_limit_of(pid: Pid, resource: Resource, limit: Rlimit) -> io::Result<()> {
    process::prlimit(Some(pid), resource, limit)?;
    Ok(())
}

/// Returns a path to the file that a process is executing, which stays valid after an upgrade has
/// replaced that file. Only the process's user and root can use it. Returns `None` on macOS.
pub fn executable_of(pid: u32) -> Option<PathBuf> {
    Some(format!("/proc/{pid}/exe").into())
}

/// Returns a path with which this process can start its own program again.
pub fn own_executable() -> io::Result<PathBuf> {
    Ok("/proc/self/exe".into())
}

/// Returns a command that starts this program again, in a process that must then call
/// [`confine`](crate::confine).
pub fn confined_command() -> io::Result<Command> {
    Ok(Command::new(own_executable()?))
}

/// Returns the status of a process, or `None` if it does not exist.
pub fn status_of(pid: u32) -> Option<ProcessStatus> {
    let stat = read(pid, "stat")?;
    let (name, rest) = stat.split_once(" (")?.1.rsplit_once(") ")?;
    let mut fields = rest.split(' ');
    let state = fields.next()?.chars().next()?;
    let parent = fields.next()?.parse().ok()?;
    Some(ProcessStatus { name: name.to_owned(), state, parent })
}

/// Returns the arguments of a process, separated by spaces, or `None` if it does not exist.
pub fn command_line(pid: u32) -> Option<String> {
    Some(read(pid, "cmdline")?.trim_end_matches('\0').replace('\0', " "))
}

/// Returns the names of the environment variables with which a process started. Returns no names for
/// another user's process, or on macOS.
pub fn variables_of(pid: u32) -> Vec<String> {
    let environment = read(pid, "environ").unwrap_or_default();
    environment.split('\0').filter_map(|pair| Some(pair.split_once('=')?.0.to_owned())).collect()
}

fn read(pid: u32, file: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}")).ok()?).into_owned())
}

/// Returns the model name of the CPU, if it is known.
pub fn cpu_model() -> Option<String> {
    let text = fs::read_to_string("/proc/cpuinfo").ok()?;
    let (_, model) = text.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'))?;
    Some(model.trim().to_owned())
}

/// Registers the descriptions of the standard `process_*` metrics. They do not exist on macOS.
pub fn describe_process_metrics() {
    metrics_process::Collector::default().describe();
}

/// Updates the standard `process_*` metrics.
pub fn collect_process_metrics() {
    metrics_process::Collector::default().collect();
}
