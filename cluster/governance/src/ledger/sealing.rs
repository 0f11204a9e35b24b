//! Handling of sealing keys in apply. Apply never opens a body.

use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::sometimes;

use super::Ledger;
use crate::command::{ActorKeys, DecideV1};
use crate::outcome::{OutcomeV1, Stale};
use crate::subject::{ColdPutV1, ErasureState, KeyUseV1, PunctureV1, RewrapV1, SubjectId, Subjects, TurnV1};

impl Ledger {
    /// The wrapped subject keys.
    pub fn subjects(&self) -> &Subjects {
        &self.subjects
    }

    /// Progress of erasures in this group.
    pub fn erasure_state(&self) -> ErasureState {
        self.subjects.state(self.control_rev)
    }

    /// Checks that the keys in state can open the body. Otherwise the command is stale, and the
    /// proposer must seal again.
    pub(super) fn check_keys(&self, decide: &DecideV1) -> Result<(), Stale> {
        let Some(sealing) = &decide.sealing else { return Ok(()) };
        self.check_key(&subject_id(&decide.actor), Some(&sealing.agent))?;
        match sealing.person.as_deref() {
            Some((person, used)) => self.check_key(&person_id(&decide.actor, *person), Some(used)),
            None => Ok(()),
        }
    }

    /// Like [`Ledger::check_keys`], for a body sealed only under the agent's key.
    pub(super) fn check_key(&self, id: &SubjectId, used: Option<&KeyUseV1>) -> Result<(), Stale> {
        match used.is_none_or(|used| self.subjects.fits(id, used)) {
            true => Ok(()),
            false => {
                sometimes!(true, "a subject's key changed while a body was encrypted");
                Err(Stale::Keys)
            }
        }
    }

    pub(super) fn take_keys(&mut self, decide: &DecideV1) {
        let Some(sealing) = &decide.sealing else { return };
        self.take_key(subject_id(&decide.actor), Some(&sealing.agent));
        if let Some((person, used)) = sealing.person.as_deref() {
            self.take_key(person_id(&decide.actor, *person), Some(used));
        }
    }

    pub(super) fn take_key(&mut self, id: SubjectId, used: Option<&KeyUseV1>) {
        if let Some(used) = used {
            self.subjects.take(id, used);
        }
    }

    pub(super) fn erase_subject(&mut self, tenant: KeyedId, subject: KeyedId, at: ControlRevision) {
        let is_erased = self.subjects.erase(SubjectId { tenant, subject }, at);
        self.origins.forget(tenant, subject);
        sometimes!(is_erased, "a subject's key was erased");
    }

    pub(super) fn puncture(&mut self, puncture: &PunctureV1) -> OutcomeV1 {
        match self.subjects.puncture(puncture) {
            true => OutcomeV1::KeysChanged,
            false => OutcomeV1::NoEffect,
        }
    }

    pub(super) fn turn_ring(&mut self, turn: &TurnV1) -> OutcomeV1 {
        match self.subjects.turn(turn, self.control_rev) {
            true => OutcomeV1::KeysChanged,
            false => OutcomeV1::NoEffect,
        }
    }

    pub(super) fn rewrap(&mut self, rewrap: &RewrapV1) -> OutcomeV1 {
        match self.subjects.rewrap(rewrap) {
            true => OutcomeV1::KeysChanged,
            false => OutcomeV1::NoEffect,
        }
    }

    pub(super) fn put_cold(&mut self, put: &ColdPutV1) -> OutcomeV1 {
        match self.subjects.put_cold(put, self.next_leaf) {
            true => OutcomeV1::KeysChanged,
            false => OutcomeV1::NoEffect,
        }
    }

    /// Completes erasures. An erasure without any encrypted body needs no leaf.
    pub(super) fn settle_erasures(&mut self, past: &[u64]) -> OutcomeV1 {
        match self.subjects.settle(past) {
            None => OutcomeV1::NoEffect,
            Some(told) if told.is_empty() => OutcomeV1::KeysChanged,
            Some(told) => {
                sometimes!(true, "an erasure was complete");
                OutcomeV1::Erased(told)
            }
        }
    }
}

/// Id of the key for a person whom this agent's actions concern.
pub fn person_id(actor: &ActorKeys, person: KeyedId) -> SubjectId {
    SubjectId { tenant: actor.tenant, subject: person }
}

/// Id of an agent's key.
pub fn subject_id(actor: &ActorKeys) -> SubjectId {
    SubjectId { tenant: actor.tenant, subject: actor.agent }
}
