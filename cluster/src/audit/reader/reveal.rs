//! Returns an audit entry with its sensitive data unmasked, after recording who requested it.
//!
//! The access is recorded as a notice in the same audit log as the entry. The notice's body is
//! encrypted with the agent's key, so it is erased together with the data that was revealed.

use std::sync::Arc;

use nethical_audit_store::body::{BodyV1, RevealBodyV1};
use nethical_ledger::command::{ActorKeys, HeaderV1, RevealV1};
use nethical_ledger::delivery::{NoticeKind, NoticeV1};
use nethical_ledger::outcome::OutcomeV1;
use nethical_protocol::api::EntryView;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, NodeId, Slot};

use crate::audit::reader::messages::{RevealRequestV1, RevealResponseV1};
use crate::audit::reader::{AuditReader, entry};
use crate::decide::actor::encryption::BodyEncryptor;
use crate::replicas::leaders::{call_leader, local_leader};
use crate::runtime::rpc::REQUEST_TIMEOUT;

/// If a credential reveals the same entry again within this many nanoseconds, no further notice is
/// recorded.
const DEDUP_WINDOW_NS: u64 = 60_000_000_000;

/// Records the caller's access in the audit trail and then returns the unmasked entry. No access is
/// recorded if the entry concerns no agent or its body can no longer be read, because there is
/// nothing to reveal.
pub async fn reveal(reader: Arc<AuditReader>, caller: Arc<Caller>, id: DecisionId) -> Result<EntryView, Problem> {
    let view = entry::read_entry(reader.clone(), id).await?;
    if view.details.tenant.is_some() && (view.body.is_some() || view.details.action.is_some()) {
        let request = RevealRequestV1 { id, by: caller.name.clone(), credential: caller.credential.clone() };
        call_leader(&reader.replicas, id.log.group, &request, REQUEST_TIMEOUT).await?;
    }
    Ok(view)
}

impl RevealRequestV1 {
    /// Records the access. Fails if this node does not lead the entry's partition.
    pub(crate) async fn handle(self, reader: Arc<AuditReader>, _: NodeId) -> RevealResponseV1 {
        let Self { id, by, credential } = self;
        let (replica, leader) = local_leader(&reader.replicas, id.log.group)?;
        let agent_ids = entry::read_stored(&reader, id).await?.leaf.event.slot_tenant_agent();
        let (slot, tenant, agent) = agent_ids.ok_or_else(|| {
            entry::internal_error(
                "cannot reveal personal data: the audit record \
            is not about an agent",
            )
        })?;

        // The marker identifies this credential's access to this entry, for deduplication.
        let marker =
            reader.control_cache.view().record_tenant(tenant)?.keys.keyed_id("reveal", format!("{id} {credential}"));
        let is_recorded = || {
            let ledger = &replica.machine.lock().ledger;
            ledger.deliveries().has_marker(marker, ledger.now_ns().max(reader.env.clock.wall_ns()))
        };
        if is_recorded() {
            return Ok(());
        }

        let actor = ActorKeys { slot: Slot(slot), tenant, agent };
        let body = RevealBodyV1 { by, credential };
        let encrypted = BodyEncryptor::default().encrypt(&leader, &actor, None, &BodyV1::Reveal(body).to_bytes())?;
        let notice = NoticeV1 {
            marker,
            until_ns: reader.env.clock.wall_ns() + DEDUP_WINDOW_NS,
            kind: NoticeKind::Revealed,
            tenant,
            agent: (actor.slot, agent),
            decision: (id.log.group.0, id.leaf_index),
            number: 0,
            amounts: (0, 0),
        };
        let command =
            RevealV1 { notice, body_commitment: encrypted.commitment, encryption: encrypted.encryption.agent };
        let header = HeaderV1::RecordReveal(Box::new(command));
        let (entry, position) = replica.propose(&leader, header, encrypted.bytes, REQUEST_TIMEOUT).await?;

        match entry.results[position].outcome {
            OutcomeV1::NoticeRecorded => Ok(()),
            OutcomeV1::Stale(_) => Err(None.into()),
            // A concurrent request may have recorded the same access first.
            _ if is_recorded() => Ok(()),
            _ => Err(Problem::new(
                Code::Overloaded,
                "the personal data was not revealed, because the access was not recorded in the audit trail in time; \
                 try again",
            )
            .into()),
        }
    }
}
