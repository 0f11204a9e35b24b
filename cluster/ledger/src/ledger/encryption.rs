//! Checks and records the keys with which audit bodies are encrypted. Each data subject has its own
//! key. The state machine never decrypts a body.

use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::sometimes;

use super::Ledger;
use crate::command::{ActorKeys, DecideV1, HeaderV1, RevealV1};
use crate::outcome::{OutcomeV1, Stale};
use crate::subject::{BodyEncryptionV1, ErasureState, KeyUseV1, SubjectId, SubjectKeys};

impl Ledger {
    /// Returns the wrapped keys of the data subjects.
    pub fn subjects(&self) -> &SubjectKeys {
        &self.subjects
    }

    /// Returns the progress of erasures in this partition.
    pub fn erasure_state(&self) -> ErasureState {
        self.subjects.erasure_state(self.control_rev)
    }

    /// Checks that the stored keys can decrypt the decision's body. If they cannot, the command is
    /// stale and the proposer must encrypt the body again.
    pub(super) fn check_keys(&self, decide: &DecideV1) -> Result<(), Stale> {
        for (id, key_use) in keys_of(&decide.actor, decide.encryption.as_ref()) {
            self.check_key(&id, key_use)?;
        }
        Ok(())
    }

    fn check_key(&self, id: &SubjectId, key_use: &KeyUseV1) -> Result<(), Stale> {
        if self.subjects.is_current_key(id, key_use) {
            return Ok(());
        }
        sometimes!(true, "a subject's key changed while a body was encrypted");
        Err(Stale::Keys)
    }

    pub(super) fn record_key_uses(&mut self, decide: &DecideV1) {
        for (id, key_use) in keys_of(&decide.actor, decide.encryption.as_ref()) {
            self.subjects.record_key_use(id, key_use);
        }
    }

    /// Records the keys of a command that has added no audit record. Its body is still in the Raft log
    /// and in backups, so an erasure must destroy these keys too.
    pub(super) fn record_keys_of_rejected(&mut self, header: &HeaderV1) {
        let (actor, encryption) = match header {
            HeaderV1::Decide(decide) => (&decide.actor, &decide.encryption),
            HeaderV1::Charge(charge) => (&charge.actor, &charge.encryption),
            HeaderV1::ChangeTargets(change) => (&change.actor, &change.encryption),
            HeaderV1::PlaceHold(hold) | HeaderV1::LiftHold(hold) if hold.encryption.is_some() => {
                return self.record_unless_erased(&subject_id(&hold.actor));
            }
            // The other commands have no body, or use the keys of an earlier record.
            _ => return,
        };
        for (id, _) in keys_of(actor, encryption.as_ref()) {
            self.record_unless_erased(&id);
        }
    }

    /// Records the use of a subject's derived key. A subject that was erased no longer has one.
    fn record_unless_erased(&mut self, id: &SubjectId) {
        let (generation, _) = self.subjects.key(id);
        if generation == 0 {
            self.subjects.record_derived_key_use(id);
        }
    }

    /// Checks the keys of a body's agent and person, and stores the new ones if all are current.
    pub(super) fn use_keys(&mut self, actor: &ActorKeys, encryption: Option<&BodyEncryptionV1>) -> Result<(), Stale> {
        for (id, key_use) in keys_of(actor, encryption) {
            self.check_key(&id, key_use)?;
        }
        for (id, key_use) in keys_of(actor, encryption) {
            self.subjects.record_key_use(id, key_use);
        }
        Ok(())
    }

    /// Validates and records the key of a body that is encrypted only with its agent's key.
    pub(super) fn use_agent_key(&mut self, agent: &ActorKeys, key_use: Option<&KeyUseV1>) -> Result<(), Stale> {
        if let Some(key_use) = key_use {
            self.check_key(&subject_id(agent), key_use)?;
            self.subjects.record_key_use(subject_id(agent), key_use);
        }
        Ok(())
    }

    /// Records that a person has viewed a decision with its sensitive data unmasked. The audit
    /// record of this event must be encrypted with the agent's current key.
    pub(super) fn record_reveal(&mut self, RevealV1 { notice, encryption, .. }: &RevealV1) -> OutcomeV1 {
        let agent = ActorKeys { slot: notice.agent.0, tenant: notice.tenant, agent: notice.agent.1 };
        match self.use_agent_key(&agent, Some(encryption)) {
            Err(stale) => OutcomeV1::Stale(stale),
            Ok(()) if self.deliveries.admit_notice(notice, self.now_ns) => OutcomeV1::NoticeRecorded,
            Ok(()) => OutcomeV1::NoEffect,
        }
    }

    pub(super) fn erase_subject(&mut self, tenant: KeyedId, subject: KeyedId, revision: ControlRevision) {
        let is_erased = self.subjects.erase(SubjectId { tenant, subject }, revision);
        self.delete_subject_state(tenant, subject);
        sometimes!(is_erased, "a subject's key was erased");
    }

    /// Deletes the keyed hashes that were derived from the actions of an erased agent or person, and closes
    /// their approvals.
    pub(super) fn delete_subject_state(&mut self, tenant: KeyedId, subject: KeyedId) {
        self.sessions.delete_agent(tenant, subject);
        self.targets.delete_subject(tenant, subject);
        self.close_approvals_of(SubjectId { tenant, subject });
    }

    /// Completes pending erasures of data subjects. If no audit body was ever encrypted with a
    /// subject's key, the subject's erasure needs no audit leaf.
    pub(super) fn complete_erasures(&mut self, retired_kek_ids: &[u64]) -> OutcomeV1 {
        match self.subjects.complete_erasures(retired_kek_ids) {
            None => OutcomeV1::NoEffect,
            Some(erased) if erased.is_empty() => OutcomeV1::KeysChanged,
            Some(erased) => {
                sometimes!(true, "an erasure completed");
                OutcomeV1::Erased(erased)
            }
        }
    }
}

/// Returns the outcome of a key management command, depending on whether it changed any key.
pub(super) fn keys_outcome(is_changed: bool) -> OutcomeV1 {
    if is_changed { OutcomeV1::KeysChanged } else { OutcomeV1::NoEffect }
}

/// Returns the keys with which a decision's body was encrypted: first the agent's key, then the
/// person's key if there is one.
fn keys_of<'a>(
    actor: &'a ActorKeys,
    encryption: Option<&'a BodyEncryptionV1>,
) -> impl Iterator<Item = (SubjectId, &'a KeyUseV1)> {
    encryption.into_iter().flat_map(move |encryption| {
        let person = encryption.person.as_deref().map(|(person, key_use)| (person_id(actor, *person), key_use));
        std::iter::once((subject_id(actor), &encryption.agent)).chain(person)
    })
}

/// Returns the data subject id of a person whom this agent's actions concern.
pub fn person_id(actor: &ActorKeys, person: KeyedId) -> SubjectId {
    SubjectId { tenant: actor.tenant, subject: person }
}

/// Returns the data subject id of an agent.
pub fn subject_id(actor: &ActorKeys) -> SubjectId {
    SubjectId { tenant: actor.tenant, subject: actor.agent }
}
