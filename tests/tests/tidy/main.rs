//! Lints the repository's own files. Every failure reports the file and line.
//!
//! Each check is a function of the files' text, and has a unit test that feeds it a bad example.
//! This file runs the checks on the whole repository. The checks never modify files.
#![allow(clippy::disallowed_methods, reason = "reads the repository's own files")]

mod cycles;
mod documents;
mod edges;
mod features;
mod fuzzed;
mod ignored;
mod modules;
mod purity;
mod shape;
mod source;
mod tree;
mod words;

use std::path::Path;

use modules::Modules;
use source::Source;
use tree::{ROOT, rust_files, text_files};

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(ROOT).join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Fails the test if there are any complaints, and lists all of them.
fn expect_none(complaints: Vec<String>) {
    assert!(complaints.is_empty(), "{} complaints:\n{}", complaints.len(), complaints.join("\n"));
}

fn over_rust(check: impl Fn(&Source) -> Vec<String>) {
    let files = rust_files();
    assert!(files.len() > 100, "only {} files were found: the walk is broken", files.len());
    expect_none(files.iter().flat_map(check).collect());
}

fn over_documents(check: impl Fn(&str, &str) -> Vec<String>) {
    let documents = text_files().iter().filter(|(path, _)| path.ends_with(".md"));
    expect_none(documents.flat_map(|(path, text)| check(path, text)).collect());
}

#[test]
fn every_file_starts_with_a_module_doc_comment() {
    over_rust(shape::missing_purpose_comment);
}

#[test]
fn no_file_has_a_generic_name() {
    over_rust(shape::generic_name);
}

#[test]
fn sibling_modules_have_no_import_cycles() {
    let modules = Modules::new(rust_files());
    for (directory, _) in edges::manifests() {
        assert!(!modules.of_crate(&directory).is_empty(), "no module of {directory} was found");
    }
    assert!(modules.dependencies().len() > 1_000, "imports are not resolved");
    expect_none(cycles::cycles(&modules));
}

#[test]
fn every_ignored_test_states_a_reason() {
    over_rust(ignored::malformed_ignore_reasons);
}

#[test]
fn no_file_has_a_marker_for_unfinished_work() {
    over_rust(words::unfinished_markers);
}

#[test]
fn pure_crates_use_no_clock_randomness_or_io() {
    let modules = Modules::new(rust_files());
    let manifests = edges::manifests();
    for package in purity::PURE {
        let found = manifests.iter().find(|(_, manifest)| edges::package_name(manifest) == package);
        let (directory, _) = found.unwrap_or_else(|| panic!("the workspace has no package {package}"));
        expect_none(modules.of_crate(directory).into_iter().flat_map(purity::impure_paths).collect());
    }
}

#[test]
fn crate_dependencies_match_the_architecture_document() {
    let manifests = edges::manifests();
    assert!(manifests.len() >= 9, "only {} crates were found: the walk is broken", manifests.len());
    expect_none(edges::differences(&read("ARCHITECTURE.md"), &manifests));
}

#[test]
fn every_package_resolves_the_same_features() {
    let packages: Vec<String> = edges::manifests().iter().map(|(_, manifest)| edges::package_name(manifest)).collect();
    expect_none(features::differences(&packages));
}

#[test]
fn every_dependency_has_an_explanatory_comment() {
    expect_none(edges::uncommented_dependencies(&read("Cargo.toml")));
}

#[test]
fn every_error_code_is_documented() {
    expect_none(documents::missing_codes(&read("docs/reference/errors.md")));
}

#[test]
fn documents_have_no_broken_links() {
    let read = |path: &str| {
        let place = Path::new(ROOT).join(path);
        // Directories and images are treated as empty documents, because they have no headings to
        // link to.
        place.exists().then(|| std::fs::read_to_string(place).unwrap_or_default())
    };
    over_documents(|path, text| documents::broken_links(path, text, read));
}

#[test]
fn links_from_the_console_lead_to_pages() {
    let exists = |path: &str| Path::new(ROOT).join(path).exists();
    let sources = text_files().iter().filter(|(path, _)| path.starts_with("node/console/src/"));
    expect_none(sources.flat_map(|(path, text)| documents::broken_console_links(path, text, exists)).collect());
}

#[test]
fn the_readme_and_ci_use_the_same_test_command() {
    expect_none(documents::test_command_differences(&read("README.md"), &read(".ci/run"), &read("justfile")));
}

#[test]
fn the_code_map_names_every_crate_and_only_files_that_exist() {
    let exists = |path: &str| Path::new(ROOT).join(path).exists();
    expect_none(documents::code_map_differences(&read("ARCHITECTURE.md"), &edges::manifests(), exists));
}

#[test]
fn every_request_between_nodes_is_fuzzed() {
    expect_none(fuzzed::differences(&read(fuzzed::TARGET_PATH), rust_files()));
}

#[test]
fn dashboards_and_alerts_use_metrics_that_exist() {
    let code: String = rust_files().iter().map(|file| file.text.as_str()).collect();
    let deploy = text_files().iter().filter(|(path, _)| path.starts_with("deploy/"));
    expect_none(deploy.flat_map(|(path, text)| documents::unknown_metrics(path, text, &code)).collect());
}

#[test]
fn every_alert_has_its_entry_in_the_runbook() {
    expect_none(documents::unexplained_alerts(&read("deploy/alerts.yml"), &read("docs/operations/runbook.md")));
}
