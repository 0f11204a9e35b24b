//! Checks that the fuzz target `frames` covers every request that a peer can send.
//!
//! The fuzz targets are a separate workspace, so an ordinary build does not notice when they
//! become outdated.

use crate::source::Source;

/// The fuzz target that decodes peer messages.
pub const TARGET_PATH: &str = "tests/fuzz/src/targets/frames.rs";

/// Finds requests in the `rpcs!` tables that `target` does not decode, and modules that it names
/// but that no longer exist. `target` is the text of [`TARGET_PATH`].
pub fn differences(target: &str, files: &[Source]) -> Vec<String> {
    let cluster_files: Vec<&Source> = files.iter().filter(|file| file.path.starts_with("cluster/src/")).collect();
    let paths = decoded_paths(target);
    let mut complaints = Vec::new();
    for request in cluster_files.iter().flat_map(|file| request_types(&file.text)) {
        if !paths.iter().any(|path| path.ends_with(&format!("::{request}"))) {
            complaints.push(format!("{TARGET_PATH}: `peer_decoders` omits {request}"));
        }
    }
    for module in paths.iter().flat_map(|path| path.rsplit("::").skip(1)) {
        if !cluster_files.iter().any(|file| file.path.ends_with(&format!("/{module}.rs"))) {
            complaints.push(format!("{TARGET_PATH}: the module `{module}` does not exist"));
        }
    }
    complaints
}

/// Returns the paths of the types that the function `peer_decoders` lists.
fn decoded_paths(target: &str) -> Vec<&str> {
    let body = target.lines().skip_while(|line| !line.starts_with("fn peer_decoders")).take_while(|line| *line != "}");
    body.filter_map(|line| line.trim().strip_suffix(',')).collect()
}

/// Returns the request types in a file's `rpcs!` table, whose rows look like `1: Request => Response;`.
fn request_types(text: &str) -> impl Iterator<Item = &str> {
    let table = text.lines().skip_while(|line| *line != "rpcs! {").take_while(|line| *line != "}");
    table.filter_map(|row| Some(row.split_once(": ")?.1.split_once(" =>")?.0))
}

#[test]
fn a_missing_request_and_a_renamed_module_are_reported() {
    let table = "rpcs! {\n    Bans;\n    1: ListV1 => BansV1;\n    2 via Never: LiftV1 => ();\n}";
    let files = [Source::new("cluster/src/bans.rs", table)];
    let target = |paths: &str| format!("fn peer_decoders() {{\n{paths}\n}}");
    assert_eq!(differences(&target("bans::ListV1,\nbans::LiftV1,"), &files), [""; 0]);

    let complaints = differences(&target("admission::ListV1,"), &files);
    assert!(matches!(&complaints[..], [one, two] if one.contains("LiftV1") && two.contains("`admission`")));
}
