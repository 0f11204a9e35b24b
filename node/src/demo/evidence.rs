//! The last scene of the demo, which runs after all nodes have stopped. It verifies the proof that
//! one decision is included in the audit log, and then verifies the audit files.

use std::path::Path;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use nethical_audit::proof::Proof;
use nethical_audit::tree::leaf_hash;
use nethical_cli::audit::LogKeys;
use nethical_cli::audit::verify::files;
use nethical_cli::connect::http::AdminClient;
use nethical_protocol::api::{GetReceipt, GetVerifierKeys};
use nethical_protocol::decision::Decision;

use super::narrator::Narrator;

/// The data that an auditor needs to verify a decision offline.
pub struct Evidence {
    /// The decision as the agent received it.
    decision: Decision,
    /// The leaf of the audit log's Merkle tree that records the decision.
    leaf: Vec<u8>,
    proof: Proof,
    keys: LogKeys,
}

impl Evidence {
    /// Fetches the inclusion proof of a decision, and the cluster's public keys.
    pub async fn fetch(admin: &AdminClient, decision: Decision) -> anyhow::Result<Self> {
        let receipt = admin.call(GetReceipt { decision_id: decision.decision_id }).await.context("fetching a proof")?;
        let keys = LogKeys::from_verifier_keys(&admin.call(GetVerifierKeys {}).await?)?;
        Ok(Self { decision, leaf: STANDARD.decode(&receipt.leaf)?, proof: Proof::parse(&receipt.receipt)?, keys })
    }

    /// Checks that the proof is valid for the original record and invalid for a tampered copy.
    pub fn verify(&self, narrator: &mut Narrator) -> anyhow::Result<()> {
        let Self { decision, leaf, proof, keys } = self;
        let id = decision.decision_id;
        let log = &decision.audit.log;
        narrator.narrate(&format!("All nodes are stopped. An auditor checks the proof for blocked action {id}."))?;
        let matches_decision = proof.index == id.leaf_index && hex::encode(leaf_hash(leaf)) == decision.audit.leaf_hash;
        narrator.check(matches_decision, "the proof does not match the decision that the agent received")?;
        match proof.verify(leaf, log, &keys.active) {
            Ok(signed) => {
                let description = format!("record {} of {} in the signed audit log {log}", proof.index, signed.size);
                narrator.print_detail("VERIFIED", &description)?;
            }
            Err(error) => narrator.check(false, &format!("the proof is invalid: {error}"))?,
        }

        narrator.narrate("An attacker flips one bit in that record.")?;
        let mut forged = leaf.clone();
        *forged.last_mut().context("the record is empty")? ^= 1;
        match proof.verify(&forged, log, &keys.active) {
            Ok(_) => narrator.check(false, "the proof was accepted for a tampered record"),
            Err(error) => narrator.print_detail("REJECTED", &error.to_string()),
        }
    }
}

/// Verifies the audit logs in the data directories of the stopped nodes.
pub fn verify_files(dir: &Path, narrator: &mut Narrator) -> anyhow::Result<()> {
    narrator.narrate("The auditor verifies every audit log from the files on the nodes' disks.")?;
    let report = files::verify(dir, &[])?;
    if let Some(bad) = &report.first_bad {
        let description = format!("partition {}, leaf {}: {} ({})", bad.group, bad.leaf_index, bad.reason, bad.segment);
        return narrator.check(false, &description);
    }
    if !report.ok || !report.lost_records.is_empty() {
        return narrator.check(false, "the audit trail failed verification");
    }
    let counts = format!(
        "{} records in {} audit logs; {} replicas \
        agree",
        report.entries, report.groups, report.replicas
    );
    narrator.print_detail("VERIFIED", &counts)
}
