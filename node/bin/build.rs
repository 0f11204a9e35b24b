//! Builds the console in `node/console` with npm, and writes the table of its files that the binary embeds.
//!
//! All of it happens in `OUT_DIR`. If it cannot be done, the table is empty and the build warns, or
//! fails where `NETHICAL_REQUIRE_CONSOLE` is set.
#![allow(clippy::disallowed_methods, reason = "a build script reads files and the environment")]

use std::error::Error;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use flate2::Compression;
use flate2::write::GzEncoder;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// What the build reads, from the root of the repository.
const SOURCES: [&str; 12] = [
    "node/console/package.json",
    "node/console/package-lock.json",
    "node/console/vite.config.ts",
    "node/console/index.html",
    "node/console/src",
    "node/console/docs",
    "node/console/public",
    "docs",
    "README.md",
    "ARCHITECTURE.md",
    "SECURITY.md",
    "CHANGELOG.md",
];

fn main() -> Result<()> {
    SOURCES.iter().for_each(|source| println!("cargo::rerun-if-changed=../../{source}"));
    println!("cargo::rerun-if-env-changed=NETHICAL_REQUIRE_CONSOLE");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut table = String::new();
    match build(&out.join("tree")) {
        Ok(dist) => list(&dist, "", &mut table)?,
        Err(why) if env::var_os("NETHICAL_REQUIRE_CONSOLE").is_some() => return Err(why),
        Err(why) => {
            // Try again once the machine may have Node.js.
            println!("cargo::rerun-if-env-changed=PATH");
            let why = why.to_string().replace('\n', " ");
            println!("cargo::warning=this binary has no console, which needs Node.js 20.19 or later: {why}");
        }
    }
    Ok(fs::write(out.join("console.rs"), format!("&[{table}]"))?)
}

/// Copies the sources into `tree` and builds them. Returns the directory of the result.
fn build(tree: &Path) -> Result<PathBuf> {
    let console = tree.join("node/console");
    for source in SOURCES {
        copy(&Path::new("../..").join(source), &tree.join(source))?;
    }
    let lock = fs::read(console.join("package-lock.json"))?;
    let installed = console.join("node_modules/.installed");
    if fs::read(&installed).ok().as_ref() != Some(&lock) {
        npm(&console, &["ci", "--omit=dev", "--ignore-scripts", "--no-audit", "--no-fund"])?;
        fs::write(installed, lock)?;
    }
    npm(&console, &["run", "build"])?;
    Ok(console.join("dist"))
}

/// Replaces `to` by a copy of a file or directory.
fn copy(from: &Path, to: &Path) -> Result<()> {
    if from.is_file() {
        fs::create_dir_all(to.parent().ok_or("a file has a directory")?)?;
        return Ok(fs::copy(from, to).map(drop)?);
    }
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    let mut entries = fs::read_dir(from).map_err(|error| format!("{}: {error}", from.display()))?;
    entries.try_for_each(|entry| entry.map(|entry| copy(&entry.path(), &to.join(entry.file_name())))?)
}

fn npm(directory: &Path, args: &[&str]) -> Result<()> {
    let output = Command::new("npm").args(args).current_dir(directory).output();
    let output = output.map_err(|error| format!("npm does not start: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("`npm {}` failed: {}", args.join(" "), String::from_utf8_lossy(&output.stderr)).into()),
    }
}

/// Compresses the files below a directory in place, and adds a row for each: its path in URLs, and its bytes.
fn list(directory: &Path, prefix: &str, table: &mut String) -> Result<()> {
    let mut entries = fs::read_dir(directory)?.collect::<std::io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let file = entry.path();
        let path = format!("{prefix}/{}", entry.file_name().to_string_lossy());
        if file.is_dir() {
            list(&file, &path, table)?;
            continue;
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&fs::read(&file)?)?;
        fs::write(&file, encoder.finish()?)?;
        writeln!(table, "({path:?}, include_bytes!({file:?})),")?;
    }
    Ok(())
}
