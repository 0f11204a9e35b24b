//! Tracks erasures in the control group. An erasure is open at first. The control group's leader
//! closes it after confirming that every partition of the tenant has completed it (see
//! [`crate::governance::erasure::close`]).
//!
//! Only the number of open erasures is limited, because closed erasures are dropped. A closed
//! erasure no longer needs to be enforced: the keys are gone, and each partition records which keys
//! it destroyed.

use nethical_protocol::error::Problem;
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::tables::ControlTable;

use super::table::Table;
use super::{ControlState, ErasureV1, EventV1, check_length, check_tenant, invalid, legal_holds};

/// The open erasures, keyed by the revision that requested them.
pub type OpenErasures = Table<ControlRevision, ErasureV1>;

/// Returns the event that opens an erasure. A repeated erasure of the same agent or person gets a
/// new event, because it also covers the records written since the previous erasure.
pub(super) fn open(state: &ControlState, erasure: &ErasureV1) -> Result<Option<EventV1>, Problem> {
    check_length("the reason", &erasure.reason)?;
    check_tenant(state, &erasure.tenant)?;
    if state.open_erasures().len() >= ControlTable::OpenErasures.capacity() {
        return Err(invalid(ControlTable::OpenErasures.full_message()));
    }
    legal_holds::check_erasure(state, erasure)?;
    Ok(Some(EventV1::SubjectErased(ErasureV1 { at_ns: state.now_ns(), ..erasure.clone() })))
}

/// Returns the event that closes the open erasures among `ids`, or `None` if none of them is open.
pub(super) fn close(state: &ControlState, ids: &[ControlRevision]) -> Option<EventV1> {
    let mut open = state.open_erasures().clone();
    let closed: Vec<ControlRevision> = ids.iter().copied().filter(|id| open.remove(id).is_some()).collect();
    (!closed.is_empty()).then_some(EventV1::ErasuresClosed(closed))
}

#[cfg(test)]
mod tests {
    use nethical_protocol::control::{Author, TenantSpec};
    use nethical_protocol::error::Code;
    use nethical_protocol::ids::KeyedId;

    use super::*;
    use crate::control::state::signing_keys::EventPosition;
    use crate::control::state::{ChangeResult, ChangeV1, ControlCommandV1};

    fn submit(state: &mut ControlState, command: ControlCommandV1) -> Option<ControlRevision> {
        match state.apply(&ChangeV1 { now_ns: 1, author: Author::cluster(), command }, EventPosition::default()) {
            ChangeResult::Applied(revision) => Some(revision),
            ChangeResult::Unchanged(_) | ChangeResult::Refused(_) => None,
        }
    }

    fn with_tenant() -> ControlState {
        let mut state = ControlState::default();
        submit(&mut state, ControlCommandV1::PutTenant { spec: TenantSpec::new("bank"), wrapped_key: vec![1] });
        state
    }

    fn erase(state: &mut ControlState) -> Option<ControlRevision> {
        let tenant = "bank".to_owned();
        let subject = KeyedId(u128::from(state.revision().0).to_le_bytes());
        let erasure = ErasureV1 {
            tenant,
            subject,
            is_person: true,
            unrelated_holds: Vec::new(),
            reason: String::new(),
            at_ns: 0,
        };
        submit(state, ControlCommandV1::Erase(erasure))
    }

    #[test]
    fn only_open_erasures_and_recent_summaries_stay() {
        let mut state = with_tenant();
        let stuck = erase(&mut state).expect("it is accepted");
        for _ in 0..4 {
            let ids = (0..250).map(|_| erase(&mut state).expect("it is accepted")).collect();
            submit(&mut state, ControlCommandV1::CloseErasures(ids)).expect("they were open");
            state.compact(state.revision(), 100);
        }
        assert_eq!(state.open_erasures().keys().copied().collect::<Vec<_>>(), [stuck]);
        assert_eq!((state.retained_events().len(), state.closed_erasures(None, usize::MAX).len()), (0, 99));
    }

    #[test]
    fn at_the_maximum_closing_an_erasure_makes_room_for_one_more() {
        let mut state = with_tenant();
        let first = erase(&mut state).expect("it is accepted");
        let erasure = state.open_erasures().get(&first).cloned().expect("it is open");
        for number in 2..ControlTable::OpenErasures.capacity() as u64 {
            state.config.erasures.insert(ControlRevision(1_000 + number), erasure.clone());
        }
        let last = erase(&mut state).expect("there is capacity");
        assert_eq!(erase(&mut state), None);
        let close = || ControlCommandV1::CloseErasures(vec![last, last, ControlRevision(1)]);
        assert!(submit(&mut state, close()).is_some() && submit(&mut state, close()).is_none());
        assert!(erase(&mut state).is_some() && erase(&mut state).is_none());
    }

    #[test]
    fn an_erasure_in_an_unknown_tenant_is_refused_with_unknown_tenant() {
        let erasure = ErasureV1 {
            tenant: "bonk".to_owned(),
            subject: KeyedId::NONE,
            is_person: true,
            unrelated_holds: Vec::new(),
            reason: String::new(),
            at_ns: 0,
        };
        assert_eq!(open(&with_tenant(), &erasure).err().map(|problem| problem.code), Some(Code::UnknownTenant));
    }
}
