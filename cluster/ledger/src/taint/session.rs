//! The taint-tracking state of one session.
//!
//! It consists of *marks*, which are keyed hashes of words that the agent has seen, and of the
//! state of the files that the agent has written. A file is *sensitive* if a later action on it
//! could be risky, for example because it contains a secret.
//!
//! The size of the state is limited. However, the marks of tainted words and the entries for
//! sensitive files are never discarded to make room, so an attacker cannot clear them by flooding
//! the session.

use nethical_protocol::danger::Danger;
use nethical_protocol::decision::Verdict;
use nethical_protocol::ids::KeyedId;

use super::{LostHistory, Origin, SOURCE_ELSEWHERE, WordHash};
use crate::command::{RetainedResultV1, TaintUpdateV1, TaskUpdateV1};
use crate::file_state::FileState;

/// Maximum number of marks in each of a session's lists, not counting its Bloom filters. This is
/// also the maximum number of marks of each kind in one ledger command.
pub const MARKS_MAX: usize = 512;
/// Maximum number of flagged messages that a session remembers. A forgotten message is checked
/// again.
pub const MESSAGES_MAX: usize = 64;
/// Maximum number of tool results that a session retains for its rules. A dropped one must be looked up again.
pub const RESULTS_MAX: usize = 32;
/// Maximum size in bytes of the fields that are retained of one result, before they are encrypted.
pub const RESULT_BYTES_MAX: usize = 2_048;
/// Size of a Bloom filter in 64-bit words. With 2,000 marks in a filter, one lookup in 200 is a false
/// positive.
const FILTER_WORDS: usize = 512;
const DAY_NS: u64 = 86_400_000_000_000;

/// A tainted word, with a reference to the content in which it last appeared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Taint {
    mark: WordHash,
    /// Keyed hash of the name of the content's source.
    pub source: WordHash,
    /// Index of the content's record in the audit log, or [`SOURCE_ELSEWHERE`].
    pub leaf_index: u64,
}

impl Taint {
    /// Stands for any address that an evicted history may have contained. The source is not a valid hash.
    pub const EVICTED: Self = Self { mark: 0, source: 1, leaf_index: SOURCE_ELSEWHERE };
}

/// A file that the session has written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct TrackedFile {
    /// Keyed hash of the path.
    path: u64,
    state: FileState,
}

/// The taint-tracking state of a session. It takes at most 40 KB, plus its task scope and its
/// retained results. All lists are ordered oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SessionTaint {
    /// Log time of the latest change, in nanoseconds since the Unix epoch.
    pub at_ns: u64,
    /// Changes with every update. An evaluation that saw a different number is stale. It is 0 for an
    /// empty state.
    pub version: u32,
    trusted: Vec<WordHash>,
    listed: Vec<WordHash>,
    fields: Vec<WordHash>,
    has_prompt: bool,
    has_prose: bool,
    has_untrusted_content: bool,
    deletions: u8,
    /// The marks for `context.called`. They forbid actions, so the list must never overflow. It has marks only for
    /// the few tools that policies name, and nothing that a caller can vary belongs in it.
    tools: Vec<WordHash>,
    successes: Vec<WordHash>,
    tainted: Vec<Taint>,
    /// Two Bloom filters (Bloom, 1970) for the marks that no longer fit in `tainted`. Each filter
    /// covers one day on which the session was active: the first covers the latest such day, and
    /// the second covers the one before. Each filter is allocated when it receives its first mark.
    overflow_filters: [Vec<u64>; 2],
    files: Vec<TrackedFile>,
    /// The digests of flagged messages. Each has the digest of the action whose approval it awaits,
    /// or [`KeyedId::NONE`] if it was allowed.
    flagged_messages: Vec<(u64, KeyedId)>,
    /// The action digests in `flagged_messages` whose approval is granted.
    approved_actions: Vec<KeyedId>,
    task: Option<Vec<String>>,
    results: Vec<RetainedResultV1>,
    /// The origins of the marks in the Bloom filters.
    overflow_origins: LostHistory,
    lost: LostHistory,
}

impl SessionTaint {
    /// Returns the state with which an evicted session continues.
    pub fn resumed(lost: LostHistory) -> Self {
        Self {
            // An evaluation that assumed fewer losses is stale.
            version: !lost.bits(),
            has_prompt: lost.contains(LostHistory::PROMPT),
            has_prose: lost.contains(LostHistory::CONTENT),
            has_untrusted_content: lost.contains(LostHistory::CONTENT),
            // The next prompt resets the count and replaces the scope.
            deletions: u8::MAX,
            task: lost.contains(LostHistory::TASK).then(Vec::new),
            lost,
            ..Self::default()
        }
    }

    /// Returns the kinds of history that the session has lost.
    pub fn lost(&self) -> LostHistory {
        self.lost
    }

    /// Returns the session without the worst case of what it has lost, except for its calls.
    pub fn without_assumptions(&self) -> Self {
        let task = if self.lost.contains(LostHistory::TASK) { None } else { self.task.clone() };
        let lost = if self.lost.contains(LostHistory::CALLS) { LostHistory::CALLS } else { LostHistory::NONE };
        Self { task, lost, ..self.clone() }
    }

    /// Returns the kinds of history that the session has or had, whose loss could let an action through.
    /// Trusted words and listed values are omitted, because they mostly permit actions.
    pub fn history(&self) -> LostHistory {
        let mut kinds = self.lost | self.overflow_origins;
        for origin in Origin::ALL {
            if self.tainted.iter().any(|taint| origin.is_origin_of(taint.mark)) {
                kinds |= LostHistory::taint(origin);
            }
        }
        let has_secret_file = self.files.iter().any(|file| file.state.is_secret || file.state.has_credential);
        for (kind, is_present) in [
            (LostHistory::PROMPT, self.has_prompt),
            (LostHistory::CONTENT, self.has_prose || self.has_untrusted_content),
            (LostHistory::TASK, self.task.is_some()),
            (LostHistory::FILES, self.has_files()),
            (LostHistory::SECRET_FILES, has_secret_file),
            (LostHistory::CALLS, !self.tools.is_empty() || !self.successes.is_empty()),
        ] {
            if is_present {
                kinds |= kind;
            }
        }
        kinds
    }

    /// Returns `true` if all lists and filters have valid sizes.
    pub fn is_valid(&self) -> bool {
        let lengths = [
            self.trusted.len(),
            self.listed.len(),
            self.fields.len(),
            self.tools.len(),
            self.successes.len(),
            self.tainted.len(),
            self.files.len(),
        ];
        lengths.into_iter().all(|length| length <= MARKS_MAX)
            && self.flagged_messages.len() <= MESSAGES_MAX
            && self.results.len() <= RESULTS_MAX
            && self.overflow_filters.iter().all(|filter| matches!(filter.len(), 0 | FILTER_WORDS))
    }

    /// Returns the approximate memory of the lists and filters. It is the same on every platform.
    pub(crate) fn heap_bytes(&self) -> usize {
        let words =
            self.trusted.len() + self.listed.len() + self.fields.len() + self.tools.len() + self.successes.len();
        let filter_words = self.overflow_filters[0].len() + self.overflow_filters[1].len();
        let task: usize = self.task.iter().flatten().map(|name| 24 + name.len()).sum();
        let mut results = 0;
        for result in &self.results {
            results += 80 + 4 * result.values.len() + result.ciphertext.as_ref().map_or(0, Vec::len);
        }
        4 * words
            + 8 * filter_words
            + 16 * self.tainted.len()
            + 24 * (self.files.len() + self.flagged_messages.len())
            + task
            + results
    }

    /// Records that the session changed at `now_ns`, by the decision at `leaf_index`.
    ///
    /// The first change on a new day discards the older Bloom filter. Otherwise the filters of a
    /// long-running session would fill up and report every address as tainted. The rotation depends
    /// only on log time, so an attacker cannot speed it up by sending traffic.
    pub(crate) fn advance(&mut self, now_ns: u64, leaf_index: u64) {
        if now_ns / DAY_NS > self.at_ns / DAY_NS {
            self.overflow_filters = [Vec::new(), std::mem::take(&mut self.overflow_filters[0])];
        }
        // Approvals are bound to the versions of scripts, so a session that starts again after an eviction
        // or expiry must not repeat its earlier versions.
        let is_first_change = self.at_ns == 0;
        self.version = if is_first_change { (leaf_index as u32).max(1) } else { self.version.wrapping_add(1) };
        self.at_ns = now_ns;
    }

    /// Returns `true` if the word came from the user or another trusted source.
    pub fn is_trusted(&self, word: WordHash) -> bool {
        self.trusted.contains(&word)
    }

    /// Returns `true` if the value with this mark was returned by a tool in a structured field, or
    /// is an address that the agent wrote itself.
    pub fn is_listed(&self, mark: WordHash) -> bool {
        self.listed.contains(&mark)
    }

    /// Returns `true` if the value was a field of a tool's result, or the query of a link in content.
    pub fn is_field(&self, value: WordHash) -> bool {
        self.fields.contains(&value)
    }

    /// Returns the task scope that a gateway declared with the latest prompt.
    pub fn task(&self) -> Option<&[String]> {
        self.task.as_deref()
    }

    /// Returns `true` if a reporter that the agent cannot impersonate has reported a user's prompt.
    pub fn has_prompt(&self) -> bool {
        self.has_prompt
    }

    /// Returns `true` if the agent has read prose that the user did not write.
    pub fn has_prose(&self) -> bool {
        self.has_prose
    }

    /// Returns `true` if the agent has read any content from an untrusted source, however short.
    pub fn has_untrusted_content(&self) -> bool {
        self.has_untrusted_content
    }

    /// Returns the number of requested deletions since the latest prompt that had new words.
    pub fn deletions(&self) -> u8 {
        self.deletions
    }

    /// Returns `true` if the session has called the tool.
    pub fn has_called(&self, tool: WordHash) -> bool {
        self.tools.contains(&tool)
    }

    /// Returns `true` if the session has this mark of an allowed call or of a successful result.
    pub fn has_success(&self, mark: WordHash) -> bool {
        self.successes.contains(&mark)
    }

    /// Returns the retained results of tools.
    pub fn results(&self) -> &[RetainedResultV1] {
        &self.results
    }

    /// Returns the tool's result that is retained under `key`.
    pub fn result(&self, key: u64) -> Option<&RetainedResultV1> {
        self.results.iter().find(|result| result.key == key)
    }

    /// Returns `true` if the session has seen a tainted word, even if it has lost the mark.
    pub fn has_taint(&self) -> bool {
        !self.tainted.is_empty() || self.has_lost_taint(&Origin::ALL)
    }

    /// Returns `true` if the session has lost the marks of words with one of these origins.
    pub fn has_lost_taint(&self, origins: &[Origin]) -> bool {
        origins.iter().any(|origin| self.lost.contains(LostHistory::taint(*origin)))
    }

    /// Returns `true` if the session tracks at least one written file.
    pub fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    /// Returns a reference to the content in which the word appeared. Returns `None` if the session
    /// has not seen the word with this origin.
    pub fn find_taint(&self, word: WordHash, origin: Origin) -> Option<Taint> {
        let mark = origin.mark(word);
        let may_contain =
            |filter: &Vec<u64>| !filter.is_empty() && filter_bits(mark).all(|(index, bit)| filter[index] & bit != 0);
        let is_in_filters = || self.overflow_filters.iter().any(may_contain);
        let exact = self.tainted.iter().find(|taint| taint.mark == mark).copied();
        exact.or_else(|| is_in_filters().then_some(Taint { mark, source: 0, leaf_index: SOURCE_ELSEWHERE }))
    }

    /// Returns `true` if the flagged message with this digest was allowed or approved.
    pub fn is_message_cleared(&self, message: u64) -> bool {
        let is_cleared = |awaited: &KeyedId| awaited.is_none() || self.approved_actions.contains(awaited);
        self.flagged_messages.iter().any(|(flagged, awaited)| *flagged == message && is_cleared(awaited))
    }

    /// Records the verdict on the flagged messages of a model call. If the call was escalated,
    /// `action_digest` is the digest by which its approval is found.
    pub fn record_flagged(&mut self, messages: &[u64], verdict: Verdict, action_digest: KeyedId) {
        // Awaiting `KeyedId::NONE` means that the message is cleared.
        let awaited = match verdict {
            Verdict::Allow | Verdict::Restrict => KeyedId::NONE,
            Verdict::Escalate if !action_digest.is_none() => action_digest,
            _ => return,
        };
        self.flagged_messages
            .retain(|(message, stored_digest)| *stored_digest != awaited || !messages.contains(message));
        self.flagged_messages.extend(messages.iter().map(|message| (*message, awaited)));
        self.flagged_messages.drain(..self.flagged_messages.len().saturating_sub(MESSAGES_MAX));
    }

    /// Returns `true` if a flagged message awaits the approval of the action with this digest.
    pub(crate) fn awaits_approval(&self, action_digest: KeyedId) -> bool {
        self.flagged_messages.iter().any(|(_, awaited)| *awaited == action_digest)
    }

    /// Records that the action with this digest was approved, or that its approval no longer applies.
    pub(crate) fn set_approved(&mut self, action_digest: KeyedId, is_approved: bool) {
        let flagged = &self.flagged_messages;
        let is_awaited = |digest: &KeyedId| flagged.iter().any(|(_, awaited)| awaited == digest);
        self.approved_actions.retain(|digest| *digest != action_digest && is_awaited(digest));
        if is_approved {
            self.approved_actions.push(action_digest);
        } else {
            // An evaluation that relied on the approval must become stale.
            self.version = self.version.wrapping_add(1);
        }
    }

    /// Returns the state of the file with this path hash, if the session has written it.
    pub fn file(&self, path: u64) -> Option<FileState> {
        self.files.iter().find(|file| file.path == path).map(|file| file.state)
    }

    /// Returns how many more sensitive files the session can track.
    pub fn capacity_for_files(&self) -> usize {
        MARKS_MAX.saturating_sub(self.files.iter().filter(|file| file.state.is_sensitive()).count())
    }

    /// Returns the update without the marks that the session already has. As a result, most ledger
    /// commands contain no marks.
    pub fn without_known(&self, mut update: TaintUpdateV1) -> TaintUpdateV1 {
        // Drop a list only if the session already has all of its marks. Otherwise send the whole
        // list, which moves the known marks to the end of the eviction order. If only the new marks
        // were sent, they could evict known marks that came from the same content.
        for (list, stored) in [
            (&mut update.trusted, &self.trusted),
            (&mut update.listed, &self.listed),
            (&mut update.fields, &self.fields),
            (&mut update.tools, &self.tools),
            (&mut update.successes, &self.successes),
        ] {
            if list.iter().all(|mark| stored.contains(mark)) {
                list.clear();
            }
        }
        update.allowed_call.take_if(|mark| self.successes.contains(mark));
        let is_same_task = match &update.task {
            TaskUpdateV1::Keep => true,
            TaskUpdateV1::Clear => self.task.is_none(),
            TaskUpdateV1::Set(tools) => self.task.as_ref() == Some(tools),
        };
        if is_same_task && !self.lost.contains(LostHistory::TASK) {
            update.task = TaskUpdateV1::Keep;
        }
        // A further prompt matters only if it has new words, because it resets the deletion count.
        update.has_prompt &= !self.has_prompt || !update.trusted.is_empty();
        update.has_prose &= !self.has_prose;
        update.has_untrusted_content &= !self.has_untrusted_content;
        update.tainted.retain(|mark| self.tainted.iter().all(|stored| stored.mark != *mark));
        update
            .files
            .retain(|(path, state)| self.file(*path).is_none_or(|stored| state_after_write(stored, *state) != stored));
        if update.is_empty() { TaintUpdateV1::default() } else { update }
    }

    /// Returns a copy of the session for use in another partition. That partition has its own audit
    /// log, so the indexes of audit records are replaced with [`SOURCE_ELSEWHERE`]. It also has its own keys,
    /// which cannot decrypt the retained results.
    pub(crate) fn for_other_partition(&self) -> Self {
        let tainted = self.tainted.iter().map(|taint| Taint { leaf_index: SOURCE_ELSEWHERE, ..*taint }).collect();
        Self { tainted, results: Vec::new(), ..self.clone() }
    }

    /// Adds the marks of the content that is recorded at `leaf_index`.
    pub fn apply_update(&mut self, update: &TaintUpdateV1, leaf_index: u64) {
        // The first occurrence determines trust, so a tainted word cannot become trusted or listed.
        let is_untainted =
            |word: &&WordHash| Origin::ALL.into_iter().all(|origin| self.find_taint(**word, origin).is_none());
        let trusted: Vec<WordHash> =
            update.trusted.iter().filter(|word| self.is_trusted(**word) || is_untainted(word)).copied().collect();
        let listed: Vec<WordHash> =
            update.listed.iter().filter(|word| self.is_listed(**word) || is_untainted(word)).copied().collect();

        match &update.task {
            TaskUpdateV1::Keep => {}
            TaskUpdateV1::Clear => self.task = None,
            TaskUpdateV1::Set(tools) => self.task = Some(tools.clone()),
        }
        if update.task != TaskUpdateV1::Keep {
            self.lost.remove(LostHistory::TASK);
        }
        self.has_prompt |= update.has_prompt;
        self.has_prose |= update.has_prose;
        self.has_untrusted_content |= update.has_untrusted_content;
        self.deletions = if update.has_prompt { 0 } else { self.deletions.saturating_add(update.is_deletion.into()) };
        touch_marks(&mut self.fields, &update.fields);
        touch_marks(&mut self.trusted, &trusted);
        touch_marks(&mut self.listed, &listed);
        touch_marks(&mut self.tools, &update.tools);
        touch_marks(&mut self.successes, &update.successes);

        // The oldest tainted marks overflow into the Bloom filter instead of being forgotten.
        self.tainted.extend(update.tainted.iter().map(|&mark| Taint { mark, source: update.source, leaf_index }));
        for taint in self.tainted.drain(..self.tainted.len().saturating_sub(MARKS_MAX)) {
            if let Some(origin) = Origin::ALL.into_iter().find(|origin| origin.is_origin_of(taint.mark)) {
                self.overflow_origins |= LostHistory::taint(origin);
            }
            self.overflow_filters[0].resize(FILTER_WORDS, 0);
            filter_bits(taint.mark).for_each(|(index, bit)| self.overflow_filters[0][index] |= bit);
        }
        self.tainted.shrink_to_fit();
        update.files.iter().for_each(|(path, state)| self.record_write(*path, *state));
    }

    /// Records the part of an update that applies only to an allowed action.
    pub fn record_allowed_call(&mut self, update: &TaintUpdateV1) {
        touch_marks(&mut self.successes, update.allowed_call.as_slice());
    }

    /// Discards and adds retained results, for an allowed action or any observation.
    pub fn update_results(&mut self, update: &TaintUpdateV1) {
        self.results.retain(|result| !update.outdated_results.contains(&result.key));
        for result in &update.results {
            self.results.retain(|earlier| earlier.key != result.key);
            self.results.push(result.clone());
        }
        self.results.drain(..self.results.len().saturating_sub(RESULTS_MAX));
    }

    /// Records a write to a file. If the session already tracks the maximum number of sensitive
    /// files, the write is not recorded. In that case, the evaluation has already marked the action
    /// as not fully analysed, so the action requires approval.
    fn record_write(&mut self, path: u64, state: FileState) {
        if let Some(file) = self.files.iter_mut().find(|file| file.path == path) {
            file.state = state_after_write(file.state, state);
            return;
        }
        self.files.push(TrackedFile { path, state: state_after_write(FileState::default(), state) });
        if self.files.len() > MARKS_MAX {
            // If all files are sensitive, the one that was just added is removed.
            let oldest_harmless = self.files.iter().position(|file| !file.state.is_sensitive());
            self.files.remove(oldest_harmless.unwrap_or(MARKS_MAX));
        }
    }
}

impl TaintUpdateV1 {
    /// Returns `true` if the update changes nothing.
    pub fn is_empty(&self) -> bool {
        let lists = [&self.trusted, &self.listed, &self.fields, &self.tools, &self.successes, &self.tainted];
        lists.iter().all(|list| list.is_empty())
            && !(self.has_prompt || self.has_prose || self.has_untrusted_content || self.is_deletion)
            && self.allowed_call.is_none()
            && self.results.is_empty()
            && self.outdated_results.is_empty()
            && self.flagged.is_empty()
            && self.files.is_empty()
            && self.task == TaskUpdateV1::Keep
    }
}

/// Returns the state of a file after a write that may or may not have been executed. If the write
/// replaces a dangerous script, it is unknown which version would run, so the file is marked as not
/// fully analysed.
fn state_after_write(stored: FileState, later: FileState) -> FileState {
    let danger = if later.is_replaced { stored.danger.map(|_| Danger::AnalysisIncomplete) } else { stored.danger };
    FileState { danger, ..stored }.followed_by(FileState { is_replaced: false, ..later })
}

/// Moves or appends `marks` to the end of a list, and evicts the oldest marks beyond the maximum.
/// The lists that can reach the maximum only ever permit actions, so evicting a mark cannot let an
/// unsafe action through.
fn touch_marks(list: &mut Vec<WordHash>, marks: &[WordHash]) {
    list.retain(|mark| !marks.contains(mark));
    list.extend(marks);
    list.drain(..list.len().saturating_sub(MARKS_MAX));
    list.shrink_to_fit();
}

/// Returns the three Bloom filter bits for a mark. Marks are keyed hashes, so an attacker cannot
/// choose the bits.
fn filter_bits(mark: WordHash) -> impl Iterator<Item = (usize, u64)> {
    let mixed = u64::from(mark).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    [19, 34, 49]
        .into_iter()
        .map(move |shift| ((mixed >> shift >> 6) as usize % FILTER_WORDS, 1 << (mixed >> shift & 63)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flooded_session_recovers_after_a_whole_day_and_no_sooner() {
        let mut session = SessionTaint::default();
        session.advance(DAY_NS - 1, 1);
        for round in 0..100 {
            let tainted = (round * 500..(round + 1) * 500).map(|word| Origin::Untrusted.mark(word << 2)).collect();
            session.apply_update(&TaintUpdateV1 { tainted, ..TaintUpdateV1::default() }, 1);
        }
        for (now_ns, is_known) in [(DAY_NS, true), (2 * DAY_NS - 1, true), (2 * DAY_NS, false)] {
            session.advance(now_ns, 1);
            assert_eq!(session.find_taint(8, Origin::Untrusted).is_some(), is_known, "{now_ns}");
        }
        assert!(session.find_taint(49_999 << 2, Origin::Untrusted).is_some(), "the newest marks stay");
    }

    #[test]
    fn a_flood_of_marks_is_bounded_and_evicts_no_taint_or_sensitive_file() {
        let mut session = SessionTaint::default();
        let secret = FileState { is_secret: true, ..FileState::default() };
        session.apply_update(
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
                    (
                        u64::from(*path),
                        FileState { is_new: round < 5, is_downloaded: round >= 5, ..FileState::default() },
                    )
                })
                .collect();
            session.apply_update(
                &TaintUpdateV1 {
                    trusted: many.clone(),
                    listed: many.clone(),
                    fields: many.clone(),
                    tools: many.clone(),
                    tainted: many,
                    files,
                    ..TaintUpdateV1::default()
                },
                2,
            );
            assert!(session.is_valid());
        }
        assert!(
            session.find_taint(8, Origin::Untrusted).is_some() && session.find_taint(12, Origin::Untrusted).is_none()
        );
        assert_eq!((session.file(0), session.capacity_for_files()), (Some(secret), 0));
    }
}
