//! Signed reports: an HTML file in sections, which ends with a signed note of their digests.
//!
//! ```text
//! <!doctype html>…              the section `head`
//! <!--section totals-->…        each section runs up to the next mark
//! <!--signed
//! nethical report v1
//! signatures 1
//! tenant shop                   facts
//! section head <SHA-256, hex>   one line a section, in order
//!
//! — nethical/report <base64>
//! -->
//! ```
//!
//! Every byte before the note is in a section. The note has no angle brackets, so nothing in it can
//! end the comment. Its second line is no number, so it is never a checkpoint; and no origin has a
//! space, so a checkpoint is never a manifest.

use sha2::{Digest, Sha256};

use crate::note::{KeyKind, Note, NoteError, Signer, VerifierKey};

/// Name under which the cluster's key signs reports.
pub const KEY_NAME: &str = "nethical/report";
/// Bytes of a report that is verified.
pub const REPORT_BYTES_MAX: usize = 64 * 1024 * 1024;
const FORMAT: &str = "nethical report v1";
const SECTION_START: &str = "<!--section ";
const NOTE_START: &str = "<!--signed\n";
const NOTE_END: &str = "-->\n";
/// Sections that are told apart. The last one has all the rest.
const SECTIONS_MAX: usize = 64;

/// Reason why a report is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReportError {
    /// The file does not end with a manifest and exactly its signatures.
    #[error("the section \"signature\" at the end is missing or was changed, or something follows it")]
    Unsigned,
    /// The note is malformed, or no given key signed it.
    #[error("the section \"signature\" does not hold: {0}")]
    Signature(#[from] NoteError),
    /// The first section that is not as it was signed.
    #[error("the section {0:?} was changed, added, moved or removed")]
    Section(String),
}

/// What the cluster has signed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// Lines such as `tenant shop`.
    pub facts: Vec<String>,
    /// Names of the sections, in order.
    pub sections: Vec<String>,
}

/// The mark with which a section begins. Its name is a word of lower-case letters.
pub fn section_mark(name: &str) -> String {
    format!("{SECTION_START}{name}-->")
}

/// Names and digests of the sections.
fn sections(content: &str) -> Vec<(&str, String)> {
    let parts = content.splitn(SECTIONS_MAX, SECTION_START).enumerate();
    parts
        .map(|(at, part)| {
            let name = if at == 0 { "head" } else { part.split("-->").next().unwrap_or_default() };
            (name, hex::encode(Sha256::digest(part)))
        })
        .collect()
}

/// Percent-encodes all but printable ASCII, and what could end a comment.
fn encoded(value: &str) -> String {
    let encode = |byte: u8| match (b' '..=b'~').contains(&byte) && !b"<>%".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    value.bytes().map(encode).collect()
}

/// Appends the signed manifest to `content`. The signers have the name [`KEY_NAME`].
pub fn sign(content: &str, facts: &[String], signers: &[Signer]) -> String {
    let mut lines = vec![FORMAT.to_owned(), format!("signatures {}", signers.len())];
    lines.extend(facts.iter().map(|fact| encoded(fact)));
    lines.extend(sections(content).iter().map(|(name, digest)| format!("section {} {digest}", encoded(name))));
    let text = lines.join("\n") + "\n";
    let signatures: String = signers.iter().map(|signer| signer.line(&text)).collect();
    format!("{content}{NOTE_START}{text}\n{signatures}{NOTE_END}")
}

/// The keys of logs among `keys`, under another name. All logs of a cluster have one public key.
pub fn renamed(keys: &[VerifierKey], name: &str) -> Vec<VerifierKey> {
    let of_logs = keys.iter().filter(|key| key.kind() == KeyKind::Log);
    of_logs.filter_map(|key| VerifierKey::new(name, KeyKind::Log, *key.public()).ok()).collect()
}

/// Verifies a report against the key of any log of its cluster.
pub fn verify(file: &str, keys: &[VerifierKey]) -> Result<Manifest, ReportError> {
    let parts = file.strip_suffix(NOTE_END).and_then(|rest| rest.rsplit_once(NOTE_START));
    let (content, note) = parts.filter(|(_, note)| !note.contains(['<', '>'])).ok_or(ReportError::Unsigned)?;
    let note = Note::parse(note)?;
    let mut lines = note.verify(&renamed(keys, KEY_NAME))?.lines();
    let count = format!("signatures {}", note.signatures().len());
    if lines.next() != Some(FORMAT) || lines.next() != Some(count.as_str()) {
        return Err(ReportError::Unsigned);
    }
    let (signed, facts): (Vec<&str>, Vec<&str>) = lines.partition(|line| line.starts_with("section "));
    let signed: Vec<(&str, &str)> =
        signed.into_iter().filter_map(|line| line.strip_prefix("section ")?.split_once(' ')).collect();
    let found = sections(content);
    for at in 0..signed.len().max(found.len()) {
        let name = match (signed.get(at), found.get(at)) {
            (Some((_, wanted)), Some((_, digest))) if *wanted == digest.as_str() => continue,
            (Some((name, _)), _) => *name,
            (None, added) => added.map_or("", |(name, _)| *name),
        };
        return Err(ReportError::Section(name.chars().take(40).collect()));
    }
    Ok(Manifest {
        facts: facts.into_iter().map(str::to_owned).collect(),
        sections: signed.into_iter().map(|(name, _)| name.to_owned()).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::Checkpoint;

    const TOTALS: &str = "<!--section totals-->17";
    const SPEND: &str = "<!--section spend-->4.20";

    fn report(seeds: &[u8]) -> String {
        let signer = |seed: &u8| Signer::from_seed(KEY_NAME, &[*seed; 32]).expect("a good name");
        let signers: Vec<Signer> = seeds.iter().map(signer).collect();
        sign(&format!("<style></style>{TOTALS}{SPEND}"), &["tenant a-->\n".to_owned()], &signers)
    }

    fn key(seed: u8) -> [VerifierKey; 1] {
        [Signer::from_seed("demo/p/2/1", &[seed; 32]).expect("a good name").verifier_key()]
    }

    #[test]
    fn either_key_of_a_rotation_verifies_and_no_other() {
        let file = report(&[1, 2]);
        assert_eq!(verify(&file, &key(1)).expect("it holds").facts, ["tenant a--%3E%0A"]);
        assert_eq!(verify(&file, &key(2)).expect("it holds").sections, ["head", "totals", "spend"]);
        assert_eq!(verify(&file, &key(3)), Err(ReportError::Signature(NoteError::NoKnownKey)));
    }

    #[test]
    fn a_change_names_its_section() {
        let file = report(&[1]);
        for (old, new, name) in [
            (">4.20".to_owned(), ">4.21".to_owned(), "spend"),
            ("<style>".to_owned(), "<style>td{display:none}".to_owned(), "head"),
            (TOTALS.to_owned(), String::new(), "totals"),
            (format!("{TOTALS}{SPEND}"), format!("{SPEND}{TOTALS}"), "totals"),
            (SPEND.to_owned(), format!("{SPEND}<!--section more-->"), "more"),
        ] {
            assert_eq!(verify(&file.replace(&old, &new), &key(1)), Err(ReportError::Section(name.to_owned())));
        }
    }

    #[test]
    fn nothing_can_be_added_to_the_note_or_behind_it() {
        let file = report(&[1]);
        let open = file.strip_suffix(NOTE_END).expect("its end");
        for changed in [
            format!("{file}<p>approved<!-- -->\n"),
            format!("{open}\u{2014} --><h1>approved AAAAAAAA\n{NOTE_END}"),
            format!("{open}\u{2014} other AAAAAAAA\n{NOTE_END}"),
        ] {
            assert_eq!(verify(&changed, &key(1)), Err(ReportError::Unsigned));
        }
        let (_, note) = open.rsplit_once(NOTE_START).expect("a note");
        assert!(Note::parse(note).is_ok() && Checkpoint::parse_unverified(note).is_err());
    }
}
