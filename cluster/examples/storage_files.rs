//! Generates zstd dictionaries and cold files for the audit trail.
//!
//! ```text
//! cargo run -p nethical-cluster --example storage_files -- COMMAND FILE
//! ```
//!
//! - `body-dictionary` and `leaf-dictionary` train a dictionary.
//! - `cold-segment` writes a whole segment for trying other programs, and prints its column sizes.
//! - `cold-layout` writes the fixture that proves that later releases can read the current layout.
//!
//! The key of both cold files is 32 times the byte 7. Released dictionaries and fixtures are frozen:
//! add a new version beside them, and never overwrite them.
#![allow(clippy::disallowed_methods, reason = "a tool reads and writes files")]

#[path = "../tests/storage/made_up.rs"]
mod made_up;
#[path = "../tests/storage/cold_files/records.rs"]
mod records;
#[path = "../tests/storage/samples.rs"]
mod samples;

use std::error::Error;
use std::path::Path;

use bytes::Bytes;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use nethical_audit_store::cold::file::{self, Tail};

use made_up::Prose;
use samples::{DICTIONARY_BYTES, KEY};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const USAGE: &str = "usage: storage_files body-dictionary|leaf-dictionary|cold-segment|cold-layout FILE";
/// Training texts for the body dictionary. They must not overlap with the corpus of the tests.
const TRAINING_DOCUMENTS: [&str; 5] =
    ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "docs/errors.md", "docs/policy.md"];
/// Size of the dictionary for leaves. It is small compared with a frame of 64 KiB.
const LEAF_DICTIONARY_BYTES: usize = 16 * 1024;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [command, path] = arguments.as_slice() else { return Err(USAGE.into()) };

    let contents = match command.as_str() {
        "body-dictionary" => body_dictionary()?,
        "leaf-dictionary" => zstd::dict::from_samples(&samples::leaves(1, 20_000), LEAF_DICTIONARY_BYTES)?,
        "cold-segment" => cold_segment()?,
        "cold-layout" => cold_layout()?,
        _ => return Err(USAGE.into()),
    };

    std::fs::write(path, contents).map_err(|error| format!("cannot write {path}: {error}"))?;
    Ok(())
}

/// Trains a dictionary on generated actions whose texts come from the project's documents.
fn body_dictionary() -> Result<Vec<u8>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut texts = Vec::new();
    for document in TRAINING_DOCUMENTS {
        let text = std::fs::read_to_string(root.join(document));
        texts.push(text.map_err(|error| format!("cannot read {document}: {error}"))?);
    }

    let bodies = samples::bodies(&Prose::of(&texts.join("\n")), 1, 8_000);
    let dictionary = zstd::dict::from_samples(&bodies, DICTIONARY_BYTES)?;
    assert_eq!(dictionary.len(), DICTIONARY_BYTES, "too few samples to fill the dictionary");
    Ok(dictionary)
}

/// Encodes a whole segment of generated traffic, and prints the bytes per record of each column.
fn cold_segment() -> Result<Vec<u8>> {
    let records = samples::traffic(65_536);
    let encoded = Bytes::from(file::encode(0, &records, &KEY)?);
    let file_bytes = encoded.len() as u64;

    let mut decoded = 0_usize;
    file::decode(&encoded, &KEY, |_, _| decoded += 1)?;
    assert_eq!(decoded, records.len(), "the file lost records");

    let Tail::Read(footer) = file::footer(&encoded, file_bytes, &KEY)? else {
        return Err("the encoded file has no complete footer".into());
    };
    let per_record = |bytes: u64| bytes as f64 / records.len() as f64;
    for (name, bytes) in footer.column_bytes() {
        println!("{name:24} {:8.2}", per_record(bytes));
    }

    let groups = (0..footer.groups()).map(|group| footer.whole_range(group));
    let column_bytes: u64 = groups.map(|range| range.end - range.start).sum();
    println!("all columns {:.2}, footer {:.2}", per_record(column_bytes), per_record(file_bytes - column_bytes));

    let raw = per_record(samples::raw_bytes(&records) as u64);
    let stored = per_record(file_bytes);
    println!("{stored:.2} B per record, {raw:.1} B before encoding: {:.2}:1", raw / stored);
    Ok(encoded.to_vec())
}

/// Encodes a small file with all kinds of leaves and all forms of bodies.
fn cold_layout() -> Result<Vec<u8>> {
    let mut runner = TestRunner::deterministic();
    let mut all = Vec::new();
    for _ in 0..60 {
        let tree = records::any_record().new_tree(&mut runner).map_err(|reason| reason.to_string())?;
        all.push(tree.current());
    }
    all.extend(samples::many(4));

    Ok(file::encode(512, &records::renumbered(512, all), &KEY)?)
}
