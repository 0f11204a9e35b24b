//! Reads the repository's files, sorted by path. Skips build output, version control data and the
//! data directories of local clusters.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use crate::source::Source;

/// The root directory of the repository.
pub const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Top-level directories that contain no source files: Git data, build output and the data of
/// `nethical dev`.
const SKIPPED: [&str; 4] = [".git", "target-sim", "dev-data", "nethical-data"];
/// Directories that build tools generate. They are skipped at any depth.
const WRITTEN: [&str; 7] =
    ["target", "node_modules", "dist", ".staging", "__pycache__", ".pytest_cache", ".mypy_cache"];
/// Maximum directory depth, as a safeguard against symbolic link loops.
const DEPTH_MAX: usize = 12;

/// Returns all Rust files. They are parsed once and shared by all checks.
pub fn rust_files() -> &'static [Source] {
    static FILES: LazyLock<Vec<Source>> = LazyLock::new(|| {
        let rust = text_files().iter().filter(|(path, _)| path.ends_with(".rs"));
        rust.map(|(path, text)| Source::new(path.clone(), text.clone())).collect()
    });
    &FILES
}

/// Returns the path (relative to the repository root) and the contents of every file that is valid
/// UTF-8.
pub fn text_files() -> &'static [(String, String)] {
    static FILES: LazyLock<Vec<(String, String)>> = LazyLock::new(read_all);
    &FILES
}

fn read_all() -> Vec<(String, String)> {
    let mut found = Vec::new();
    walk(Path::new(ROOT), DEPTH_MAX, &mut found);
    let relative = |path: &Path| path.strip_prefix(ROOT).expect("found below the root").to_string_lossy().into_owned();
    let mut files: Vec<(String, String)> = found
        .iter()
        .filter_map(|path| Some((relative(path), String::from_utf8(std::fs::read(path).ok()?).ok()?)))
        .collect();
    files.sort();
    files
}

fn walk(directory: &Path, depth_left: usize, found: &mut Vec<PathBuf>) {
    let is_root = directory == Path::new(ROOT);
    for entry in std::fs::read_dir(directory).expect("a directory of the repository").flatten() {
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        let kind = entry.file_type().expect("a kind");
        let is_skipped = WRITTEN.contains(&name.as_str()) || (is_root && SKIPPED.contains(&name.as_str()));
        if kind.is_file() && !name.ends_with(".swp") {
            found.push(path);
        } else if kind.is_dir() && depth_left > 0 && !is_skipped {
            walk(&path, depth_left - 1, found);
        }
    }
}
