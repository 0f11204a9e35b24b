//! Checks whether Gemini CLI would run its hooks in a directory, as tested with version 0.72.0.
//!
//! Gemini CLI runs no hook in a folder that its user has chosen not to trust, not even a hook in the user's own
//! settings. It still runs tools there.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use super::coding_agent::CodingAgent;
use crate::files::read_text_if_exists;

/// Checks that the user has not marked the current directory as untrusted.
///
/// # Errors
/// Returns the untrusted folder, with a fix.
pub fn require_trusted_directory() -> anyhow::Result<()> {
    let path = CodingAgent::Gemini.settings_path()?.with_file_name("trustedFolders.json");
    let Some(text) = read_text_if_exists(&path)? else { return Ok(()) };
    let levels: BTreeMap<PathBuf, String> =
        serde_json::from_str(&text).with_context(|| format!("reading {}", path.display()))?;
    let directory = std::env::current_dir().context("finding the current directory")?;
    ensure!(
        !is_untrusted(&directory, &levels),
        "it runs no hook in {}, which is untrusted. Trust the folder with /permissions.",
        directory.display()
    );
    Ok(())
}

/// Returns `true` if the closest listed ancestor of `directory` is untrusted.
fn is_untrusted(directory: &Path, levels: &BTreeMap<PathBuf, String>) -> bool {
    directory.ancestors().find_map(|ancestor| levels.get(ancestor)).is_some_and(|level| level == "DO_NOT_TRUST")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closest_listed_folder_determines_the_trust() {
        let levels = serde_json::from_str(r#"{"/a": "DO_NOT_TRUST", "/a/b": "TRUST_FOLDER"}"#).expect("JSON");
        for (directory, expected) in [("/a", true), ("/a/c", true), ("/a/b/c", false), ("/ab", false)] {
            assert_eq!(is_untrusted(directory.as_ref(), &levels), expected, "{directory}");
        }
    }
}
