//! Says in words what a control event has changed, for readers of the audit trail. The words name
//! no agent, session or person, because those can be erased.
//!
//! Control leaves contain digests of these words, so the words of an event must never change.

use nethical_protocol::control::Credential;
use nethical_protocol::ids::NodeId;
use nethical_protocol::topology::Change;

use crate::rules::{ChangeSummaryV1, EventV1, RevisedEventV1};

/// Summarises a revision.
pub(in crate::rules) fn summary(revised: &RevisedEventV1) -> ChangeSummaryV1 {
    ChangeSummaryV1 { revision: revised.revision, by: revised.by.clone(), what: of(&revised.event) }
}

/// Describes an event.
fn of(event: &EventV1) -> String {
    let policy = |digest: &[u8; 32]| format!("policy {}", hex::encode(&digest[..6]));
    match event {
        EventV1::Tenant { spec, .. } => format!("tenant {} set", spec.tenant),
        EventV1::TenantEnded(ended) => format!("tenant {} deleted", ended.tenant),
        EventV1::TenantErased(part) => format!("keys of {} agents of {} given up", part.agents.len(), part.tenant),
        EventV1::Limit { spec, .. } => format!("limit {} of {} set", spec.id, spec.tenant),
        EventV1::LimitRemoved { tenant, id, .. } => format!("limit {id} of {tenant} removed"),
        EventV1::Policy { digest, .. } | EventV1::PolicyActivated { digest } => format!("{} activated", policy(digest)),
        EventV1::BundleStored { digest, .. } => format!("{} stored", policy(digest)),
        EventV1::BundleRemoved { digest } => format!("{} removed", policy(digest)),
        EventV1::PolicyShadowed { digest: Some(digest) } => format!("{} put in the shadow", policy(digest)),
        EventV1::PolicyShadowed { digest: None } => "shadow policy ended".to_owned(),
        EventV1::CanarySet { digest, percent } => format!("{} given to {percent} % of agents", policy(digest)),
        EventV1::CanaryEnded => "canary ended".to_owned(),
        EventV1::Hold { spec, .. } => format!("hold in {} placed", or_cluster(spec.scope.tenant().unwrap_or(""))),
        EventV1::HoldVoiced { id, .. } => format!("release of hold {id} asked for"),
        EventV1::HoldLifted { id, .. } => format!("hold {id} lifted"),
        EventV1::Quarantine(spec) => format!("quarantine rules of {} set", or_cluster(&spec.tenant)),
        EventV1::SubjectErased(erasure) => format!("erasure in {} ordered", erasure.tenant),
        EventV1::LegalHold(hold) => format!("legal hold in {} set", hold.tenant),
        EventV1::LegalHoldLifted(lifted) => format!("legal hold {} lifted", lifted.id),
        EventV1::Signing(_) => "signing keys changed".to_owned(),
        EventV1::Topology(changed) => of_topology(&changed.change),
        EventV1::Credential { credential: Credential { id, role, tenant, .. }, replaces } => {
            let old = replaces.as_ref().map_or(String::new(), |(old, _)| format!(" in place of {old}"));
            format!("credential {id} ({} of {}) created{old}", role.as_str(), or_cluster(tenant))
        }
        EventV1::CredentialExpiry { id, .. } => format!("credential {id} replaced"),
        EventV1::CredentialRevoked { id, .. } => format!("credential {id} revoked"),
        EventV1::Issuer(spec) => format!("issuer {} declared", spec.name),
        EventV1::IssuerRemoved { name } => format!("issuer {name} removed"),
    }
}

fn of_topology(change: &Change) -> String {
    let list = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
    match change {
        Change::Invited(member) => format!("node {} invited to {}", member.node, member.region),
        Change::Announced { node, .. } => format!("addresses of node {node} set"),
        Change::Became { node, state } => format!("state of node {node} set to {}", state.as_str()),
        Change::Placed { group, wanted } => format!("partition {group} placed on nodes {}", list(wanted)),
        Change::Settled { group, nodes } => format!("partition {group} settled on nodes {}", list(nodes)),
        Change::Wiped { group, node } => format!("partition {group} deleted on node {node}"),
        Change::Pinned { group, wanted } => format!("partition {group} pinned to nodes {}", list(wanted)),
        Change::Unpinned { group } => format!("partition {group} unpinned"),
        Change::Replaced { node, with } => format!("node {node} to be replaced by node {with}"),
    }
}

fn or_cluster(tenant: &str) -> &str {
    if tenant.is_empty() { "the cluster" } else { tenant }
}
