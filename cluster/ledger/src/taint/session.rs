//! What the ledger keeps of one session. Nothing that calls for care is ever dropped to make space.

use nethical_protocol::danger::Danger;

use super::{Origin, SOURCE_ELSEWHERE, WordHash};
use crate::command::TaintUpdateV1;
use crate::file_state::FileState;

/// Marks of one kind that a session keeps exactly, and the most that a command has.
pub const MARKS_MAX: usize = 512;
/// Words of the Bloom filter. With 2,000 marks in it, one lookup in 200 is a false positive.
const FILTER_WORDS: usize = 512;
const DAY_NS: u64 = 86_400_000_000_000;

/// A tainted word, and the content that had it last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Taint {
    mark: WordHash,
    /// Mark of the name of the content's source.
    pub source: WordHash,
    /// Leaf index of the content, or [`SOURCE_ELSEWHERE`].
    pub leaf_index: u64,
}

/// The memory of a session: at most 34 KB. Lists have their oldest entry first.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Session {
    /// Log time of the latest change, nanoseconds since 1970.
    pub at_ns: u64,
    trusted: Vec<WordHash>,
    listed: Vec<WordHash>,
    tools: Vec<WordHash>,
    tainted: Vec<Taint>,
    /// Marks that have left `tainted` on the session's latest day, and on the one before, as Bloom
    /// filters (Bloom, 1970). Each is empty until it has any.
    older: [Vec<u64>; 2],
    files: Vec<(u64, FileState)>,
}

impl Session {
    /// True if the lists are bounded.
    pub fn is_valid(&self) -> bool {
        let lengths = [self.trusted.len(), self.listed.len(), self.tools.len(), self.tainted.len(), self.files.len()];
        lengths.into_iter().all(|length| length <= MARKS_MAX)
            && self.older.iter().all(|filter| matches!(filter.len(), 0 | FILTER_WORDS))
    }

    /// Notes a change at this log time. The first one of a day drops the earlier filter, or a session
    /// that never ends would come to hold every address for tainted. No traffic can hasten this.
    pub(super) fn advance(&mut self, now_ns: u64) {
        if now_ns / DAY_NS > self.at_ns / DAY_NS {
            self.older = [Vec::new(), std::mem::take(&mut self.older[0])];
        }
        self.at_ns = now_ns;
    }

    /// True if the user has written the word.
    pub fn is_trusted(&self, word: WordHash) -> bool {
        self.trusted.contains(&word)
    }

    /// True if a trusted source has listed the mark.
    pub fn is_listed(&self, mark: WordHash) -> bool {
        self.listed.contains(&mark)
    }

    /// True if the session has called the tool.
    pub fn has_used(&self, tool: WordHash) -> bool {
        self.tools.contains(&tool)
    }

    /// True if the session has seen a tainted word.
    pub fn has_taint(&self) -> bool {
        !self.tainted.is_empty()
    }

    /// True if the session remembers a file.
    pub fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    /// The content that had a word with this origin.
    pub fn taint(&self, word: WordHash, origin: Origin) -> Option<Taint> {
        let mark = origin.mark(word);
        let has_it = |filter: &Vec<u64>| !filter.is_empty() && bits(mark).all(|(at, bit)| filter[at] & bit != 0);
        let is_older = || self.older.iter().any(has_it);
        let exact = self.tainted.iter().find(|taint| taint.mark == mark).copied();
        exact.or_else(|| is_older().then_some(Taint { mark, source: 0, leaf_index: SOURCE_ELSEWHERE }))
    }

    /// The state of the file with this mark, if the session has written it.
    pub fn file(&self, path: u64) -> Option<FileState> {
        self.files.iter().find(|(known, _)| *known == path).map(|(_, state)| *state)
    }

    /// Number of further sensitive files that the session can remember.
    pub fn capacity_for_files(&self) -> usize {
        MARKS_MAX.saturating_sub(self.files.iter().filter(|(_, state)| state.is_sensitive()).count())
    }

    /// Leaves out what would change nothing, so that most commands have no marks.
    pub fn news(&self, mut marks: TaintUpdateV1) -> TaintUpdateV1 {
        // A list stays whole, so that its new marks do not push its known ones out.
        for (list, known) in
            [(&mut marks.trusted, &self.trusted), (&mut marks.listed, &self.listed), (&mut marks.tools, &self.tools)]
        {
            if list.iter().all(|mark| known.contains(mark)) {
                list.clear();
            }
        }
        marks.tainted.retain(|mark| self.tainted.iter().all(|known| known.mark != *mark));
        marks.files.retain(|(path, state)| self.file(*path).is_none_or(|known| rewritten(known, *state) != known));
        if marks.is_empty() { TaintUpdateV1::default() } else { marks }
    }

    /// The session in another partition, where its leaf indexes mean nothing.
    pub(super) fn moved(&self) -> Self {
        let tainted = self.tainted.iter().map(|taint| Taint { leaf_index: SOURCE_ELSEWHERE, ..*taint }).collect();
        Self { tainted, ..self.clone() }
    }

    /// Adds the marks of the content that is recorded at `leaf_index`.
    pub fn add(&mut self, more: &TaintUpdateV1, leaf_index: u64) {
        let is_first = |word: &&WordHash| Origin::ALL.into_iter().all(|origin| self.taint(**word, origin).is_none());
        let trusted: Vec<WordHash> =
            more.trusted.iter().filter(|word| self.is_trusted(**word) || is_first(word)).copied().collect();
        let listed: Vec<WordHash> =
            more.listed.iter().filter(|word| self.is_listed(**word) || is_first(word)).copied().collect();
        renew(&mut self.trusted, &trusted);
        renew(&mut self.listed, &listed);
        renew(&mut self.tools, &more.tools);
        self.tainted.extend(more.tainted.iter().map(|&mark| Taint { mark, source: more.source, leaf_index }));
        for taint in self.tainted.drain(..self.tainted.len().saturating_sub(MARKS_MAX)) {
            self.older[0].resize(FILTER_WORDS, 0);
            bits(taint.mark).for_each(|(at, bit)| self.older[0][at] |= bit);
        }
        more.files.iter().for_each(|(path, state)| self.write(*path, *state));
    }

    /// Notes a write. Without capacity it is lost, but then the actor has made it a question.
    fn write(&mut self, path: u64, state: FileState) {
        if let Some((_, known)) = self.files.iter_mut().find(|(known, _)| *known == path) {
            *known = rewritten(*known, state);
            return;
        }
        self.files.push((path, rewritten(FileState::default(), state)));
        if self.files.len() > MARKS_MAX {
            self.files.remove(self.files.iter().position(|(_, state)| !state.is_sensitive()).unwrap_or(MARKS_MAX));
        }
    }
}

impl TaintUpdateV1 {
    /// True without marks.
    pub fn is_empty(&self) -> bool {
        [&self.trusted, &self.listed, &self.tools, &self.tainted].iter().all(|list| list.is_empty())
            && self.files.is_empty()
    }
}

/// A file after a write that may not have happened. If the write replaces a dangerous script, it is
/// not known which of the two would run.
fn rewritten(known: FileState, later: FileState) -> FileState {
    let danger = if later.is_replaced { known.danger.map(|_| Danger::AnalysisIncomplete) } else { known.danger };
    FileState { danger, ..known }.then(FileState { is_replaced: false, ..later })
}

/// Moves marks to the end of a list, and drops its oldest ones. They only permit, so that is safe.
fn renew(list: &mut Vec<WordHash>, more: &[WordHash]) {
    list.retain(|mark| !more.contains(mark));
    list.extend(more);
    list.drain(..list.len().saturating_sub(MARKS_MAX));
}

/// The three bits of a mark in the filter. Marks are keyed, so nobody can choose them.
fn bits(mark: WordHash) -> impl Iterator<Item = (usize, u64)> {
    let spread = u64::from(mark).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    [19, 34, 49]
        .into_iter()
        .map(move |shift| ((spread >> shift >> 6) as usize % FILTER_WORDS, 1 << (spread >> shift & 63)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flooded_session_recovers_after_a_whole_day_and_no_sooner() {
        let mut session = Session::default();
        session.advance(DAY_NS - 1);
        for round in 0..100 {
            let tainted = (round * 500..(round + 1) * 500).map(|word| Origin::Untrusted.mark(word << 2)).collect();
            session.add(&TaintUpdateV1 { tainted, ..TaintUpdateV1::default() }, 1);
        }
        for (now_ns, is_known) in [(DAY_NS, true), (2 * DAY_NS - 1, true), (2 * DAY_NS, false)] {
            session.advance(now_ns);
            assert_eq!(session.taint(8, Origin::Untrusted).is_some(), is_known, "{now_ns}");
        }
        assert!(session.taint(49_999 << 2, Origin::Untrusted).is_some(), "the newest marks stay");
    }

    #[test]
    fn a_flood_is_bounded_and_washes_nothing_out() {
        let mut session = Session::default();
        let secret = FileState { is_secret: true, ..FileState::default() };
        session.add(
            &TaintUpdateV1 {
                tainted: vec![Origin::Untrusted.mark(8)],
                files: vec![(0, secret)],
                ..TaintUpdateV1::default()
            },
            1,
        );
        for round in 1..8 {
            let many: Vec<WordHash> = (round * 300..(round + 1) * 300).map(|word| word << 2).collect();
            let files = many
                .iter()
                .map(|path| {
                    (u64::from(*path), FileState { is_new: round < 5, is_foreign: round >= 5, ..FileState::default() })
                })
                .collect();
            session.add(
                &TaintUpdateV1 {
                    trusted: many.clone(),
                    listed: many.clone(),
                    tools: many.clone(),
                    tainted: many,
                    files,
                    source: 0,
                },
                2,
            );
            assert!(session.is_valid());
        }
        assert!(session.taint(8, Origin::Untrusted).is_some() && session.taint(12, Origin::Untrusted).is_none());
        assert_eq!((session.file(0), session.capacity_for_files()), (Some(secret), 0));
    }
}
