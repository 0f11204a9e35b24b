//! Hashes and [analyses](nethical_analysis::disk_scripts) the scripts that a tool call runs, and the scripts
//! that those run. Only the confined child process reads them.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ring::digest::{Context, SHA256};
use rustix::fs::{Mode, OFlags};

use nethical_analysis::disk_scripts::ScriptAnalyser;
use nethical_analysis::footprint::{FINDINGS_MAX, display_text};
use nethical_analysis::local::{LocalFactQueries, Loss, Removal, Script, ScriptFinding, ScriptRun};
use nethical_analysis::paths::PathInfo;
use nethical_analysis::programs::{UNKNOWN, Word};
use nethical_analysis::{Danger, glob};

use super::files::PROGRAM_SIGNATURES;
use super::git::{Repository, TrackedState};
use super::paths::KnownDirectories;
use crate::enforcement::home_directories;

/// Maximum number of scripts that are read for the commands of one call. A call with more needs approval.
pub(super) const RUNS_MAX: usize = 32;
/// Maximum number of files that are read for one of these scripts, including the script itself.
const FILES_MAX: usize = 32;
/// Maximum length of a chain of scripts that run each other.
const DEPTH_MAX: usize = 4;
/// Maximum number of files that one Git command looks up.
const PATHSPECS_MAX: usize = 512;
/// Maximum number of bytes that are read from one file.
const READ_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The directories whose files belong to the kernel. Reading them may block or consume data.
const KERNEL_DIRECTORIES: [&str; 2] = ["/proc", "/sys"];

/// Returns `false` if `run` certainly selects no file, so that the child process need not start.
pub(super) fn may_exist(run: &ScriptRun, directories: &KnownDirectories) -> bool {
    let Some(text) = guess_path(run, directories.workspace.as_deref()) else { return false };
    glob::is_pattern(&text) || directories.absolute_path(&text).is_some_and(|path| path.is_file())
}

/// Returns the results for `runs`, in the form of [`nethical_analysis::local::LocalFacts::scripts`].
/// `find_losses` returns what a script's deletions would destroy.
pub(super) fn read_all(
    runs: &BTreeSet<ScriptRun>,
    workspace: Option<&str>,
    directories: &KnownDirectories,
    find_losses: impl Fn(LocalFactQueries) -> Vec<(Removal, Loss)>,
) -> Vec<(ScriptRun, Option<Script>)> {
    // Creating an analyser is expensive, and most calls run no script.
    if runs.is_empty() {
        return Vec::new();
    }

    let mut analyser = ScriptAnalyser::new(workspace.unwrap_or_default(), &home_directories());
    let mut scripts = Vec::new();
    for (index, run) in runs.iter().enumerate() {
        let script =
            if index < RUNS_MAX { read_script(run, &mut analyser, directories, &find_losses).ok() } else { None };
        scripts.push((run.clone(), script));
    }
    scripts
}

/// Reads the files that `run` selects and the scripts that they run, in breadth-first order.
fn read_script(
    run: &ScriptRun,
    analyser: &mut ScriptAnalyser,
    directories: &KnownDirectories,
    find_losses: &impl Fn(LocalFactQueries) -> Vec<(Removal, Loss)>,
) -> io::Result<Script> {
    let mut script = Script::default();
    let mut digest = Context::new(&SHA256);
    let mut visited = BTreeSet::new();
    let mut skipped = BTreeSet::new();
    let mut pending = VecDeque::from([(run.clone(), directories.workspace.clone(), 1_usize)]);
    while let Some((run, base, depth)) = pending.pop_front() {
        for path in selected_files(&run, base.as_deref(), directories) {
            let key = (path.clone(), run.language.clone());
            if visited.contains(&key) {
                continue;
            }
            if visited.len() == FILES_MAX || depth > DEPTH_MAX {
                if run.is_analysed() {
                    skipped.insert(path);
                }
                continue;
            }
            visited.insert(key);

            let (content, metadata) = read_file(&path)?;
            let name = directories.analysis_name(&path);
            add_to_digest(&name, &content, &metadata, &mut digest);
            if run.language.is_empty() && is_compiled(&content) {
                continue;
            }

            let is_committed = || are_committed(std::slice::from_ref(&path));
            // A calling script may have moved files to the paths that this one deletes.
            let own_losses = |queries: LocalFactQueries| if depth == 1 { find_losses(queries) } else { Vec::new() };
            let analysis = analyser.analyse(&run, &name, &String::from_utf8_lossy(&content), is_committed, own_losses);
            for mut finding in analysis.findings {
                if depth > 1 {
                    finding.why =
                        format!("runs {}, which {}", display_text(&directories.display_name(&path)), finding.why);
                }
                script.findings.push(finding);
            }
            if analysis.is_shell {
                script.shell_scripts.push(name);
            }
            for nested in analysis.runs {
                pending.push_back((nested, path.parent().map(Path::to_path_buf), depth + 1));
            }
        }
    }

    // Like any other analysis limit, these are only a danger if a script is uncommitted.
    if !skipped.is_empty() {
        let mut files: Vec<PathBuf> = visited.into_iter().map(|(path, _)| path).chain(skipped).collect();
        files.retain(|path| !analyser.is_installed(&directories.analysis_name(path)));
        if !are_committed(&files) {
            let why = format!("exceeds the analysis limit of {FILES_MAX} scripts, or of {DEPTH_MAX} in a chain");
            script.findings.push(ScriptFinding {
                danger: Danger::UnconfirmedHarm,
                object: String::new(),
                why,
                is_lossless: false,
            });
        }
    }

    script.findings.sort_by_key(|finding| Reverse(finding.danger.severity()));
    script.findings.truncate(FINDINGS_MAX);
    script.digest = hex::encode(digest.finish());
    Ok(script)
}

/// Returns `true` for a compiled program. A signature is not enough, because a shell runs a file as a script
/// if the kernel rejects it and its first line has no null byte.
fn is_compiled(content: &[u8]) -> bool {
    PROGRAM_SIGNATURES.iter().any(|signature| content.starts_with(signature))
        && content.iter().take_while(|byte| **byte != b'\n').any(|byte| *byte == 0)
}

/// Returns the path or glob of `run`. An unknown start is taken to be `base`, because in
/// `source "$(dirname "$0")/lib.sh"` it stands for the directory of the calling script.
fn guess_path(run: &ScriptRun, base: Option<&Path>) -> Option<String> {
    match run.path.strip_prefix(UNKNOWN) {
        Some(rest) => Some(format!("{}{rest}", base?.to_str()?)),
        None => Some(run.path.clone()),
    }
}

/// Returns the real paths of the regular files that `run` selects. See [`guess_path`] for `base`.
fn selected_files(run: &ScriptRun, base: Option<&Path>, directories: &KnownDirectories) -> BTreeSet<PathBuf> {
    let mut files = BTreeSet::new();
    let Some(text) = guess_path(run, base) else { return files };
    for path in directories.expand_glob(&text) {
        if let Ok(real) = path.canonicalize()
            && real.is_file()
            && !KERNEL_DIRECTORIES.iter().any(|directory| real.starts_with(directory))
        {
            files.insert(real);
        }
    }
    files
}

/// Returns the first [`READ_BYTES_MAX`] bytes of a regular file, and its metadata.
fn read_file(path: &Path) -> io::Result<(Vec<u8>, Metadata)> {
    // The agent may have replaced the file with a named pipe since it was selected.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }

    let mut content = Vec::new();
    file.take(READ_BYTES_MAX).read_to_end(&mut content)?;
    Ok((content, metadata))
}

/// Adds a file's name and content to `digest`.
///
/// If `content` is not the whole file, the inode and its change time stand for the rest, because a process cannot
/// set that time. They also salt the digest of a secret file, which could otherwise confirm a guessed password.
fn add_to_digest(name: &str, content: &[u8], metadata: &Metadata, digest: &mut Context) {
    let mut header = format!("{name}\0{}", content.len());
    if content.len() as u64 != metadata.len() || PathInfo::classify(&Word::literal(name)).is_secret() {
        header += &format!(" {} {} {}.{}", metadata.len(), metadata.ino(), metadata.ctime(), metadata.ctime_nsec());
    }
    digest.update(header.as_bytes());
    digest.update(b"\0");
    digest.update(content);
}

/// Returns `true` if Git tracks all files at the real `paths`, and they are unchanged since the last commit.
fn are_committed(paths: &[PathBuf]) -> bool {
    let by_directory = paths.chunk_by(|left, right| left.parent() == right.parent());
    for siblings in by_directory.flat_map(|siblings| siblings.chunks(PATHSPECS_MAX)) {
        let Some(repository) = siblings[0].parent().and_then(Repository::discover) else { return false };
        let names = siblings.iter().filter_map(|path| path.file_name());
        let pathspecs: Vec<String> = names.map(|name| format!(":(literal){}", name.to_string_lossy())).collect();
        let Some(tracked) = repository.tracked_files(&pathspecs) else { return false };
        if siblings.iter().any(|path| tracked.get(path) != Some(&TrackedState::Committed)) {
            return false;
        }
    }
    true
}
