//! Passes questions about the audit trail on.

use bytes::Bytes;
use futures::FutureExt;

use nethical_audit::publish::Resource;
use nethical_protocol::api::*;
use nethical_protocol::control::EraseSpec;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, NodeId};
use nethical_protocol::settings::retention::LegalHoldSpec;

use super::NodeGovernor;
use crate::admin::legal_holds;
use crate::api::*;
use crate::message::{ChangeRulesV1, TurnKeyV1};
use crate::records::{entry, publish, query};
use crate::upkeep::cold_tier::files;
use crate::upkeep::{erase, signing_keys};

impl Audit for NodeGovernor {
    fn entries(&self, query: EntryQuery) -> Answer<'_, EntryPage> {
        query::entries(self.core.clone(), query).boxed()
    }

    fn checkpoint(&self, group: GroupId) -> Answer<'_, String> {
        publish::newest(self.core.clone(), group).boxed()
    }

    fn published(&self, group: GroupId, resource: Resource) -> Answer<'_, Bytes> {
        publish::published(self.core.clone(), group, resource).boxed()
    }

    fn receipt(&self, id: DecisionId) -> Answer<'_, ReceiptView> {
        publish::receipt(self.core.clone(), id).boxed()
    }

    fn raw_leaves(&self, group: GroupId, from: u64, count: u64) -> Answer<'_, RawLeaves> {
        entry::raw_leaves(self.core.clone(), group, from, count).boxed()
    }

    fn verifier_keys(&self) -> Answer<'_, VerifierKeys> {
        self.all_keys().boxed()
    }

    fn rotate_keys(&self, spec: RotateSpec) -> Answer<'_, VerifierKeys> {
        async move {
            let ack = match spec.node {
                Some(node) => signing_keys::turn_own(&self.core, &self.by, NodeId(node), spec.reason).await?,
                None => {
                    self.change(ChangeRulesV1::TurnKey(TurnKeyV1::Zone {
                        overlap_s: spec.overlap_s(),
                        reason: spec.reason,
                    }))
                    .await?
                }
            };
            self.see(ack.revision).await;
            self.all_keys().await
        }
        .boxed()
    }

    fn erase(&self, spec: EraseSpec) -> Answer<'_, ErasureView> {
        async move {
            let ack = self.change(ChangeRulesV1::Erase(spec)).await?;
            let late = || Problem::new(Code::NotReady, "the erasure is on its way to this node").retry_after_ms(200);
            erase::views(self.core.clone(), Some(ack.revision.0)).await.pop().ok_or_else(late)
        }
        .boxed()
    }

    fn end_tenant(&self, tenant: String, reason: String) -> Answer<'_, ErasureView> {
        async move {
            self.change(ChangeRulesV1::EndTenant { tenant: tenant.clone(), reason }).await?;
            let late = || Problem::new(Code::NotReady, "the end is on its way to this node").retry_after_ms(200);
            let id = self.core.shared.view().ended().get(&tenant).map(|ending| ending.revision.0).ok_or_else(late)?;
            erase::views(self.core.clone(), Some(id)).await.pop().ok_or_else(late)
        }
        .boxed()
    }

    fn erasures(&self, only: Option<u64>) -> Answer<'_, Vec<ErasureView>> {
        erase::views(self.core.clone(), only).map(Ok).boxed()
    }

    fn set_legal_hold(&self, spec: LegalHoldSpec) -> Answer<'_, LegalHoldView> {
        legal_holds::set(self.core.clone(), &self.by, spec).boxed()
    }

    fn lift_legal_hold(&self, id: u64, by: String) -> Answer<'_, LegalHoldView> {
        legal_holds::lift(self.core.clone(), &self.by, id, by).boxed()
    }

    fn legal_holds(&self, only: Option<u64>, tenant: Option<String>) -> Answer<'_, Vec<LegalHoldView>> {
        legal_holds::views(self.core.clone(), only, tenant).map(Ok).boxed()
    }

    fn retention(&self, tenant: String) -> Answer<'_, RetentionView> {
        legal_holds::retention(self.core.clone(), tenant).boxed()
    }

    fn cold_files(&self, query: ColdQuery) -> Answer<'_, ColdList> {
        files::list(self.core.clone(), query).boxed()
    }

    fn cold_key(&self, group: GroupId, first: u64) -> Answer<'_, ColdKeyView> {
        files::key(self.core.clone(), group, first).boxed()
    }
}
