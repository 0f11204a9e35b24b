//! Checks that a third party can verify the audit trail (RFC 6962, C2SP tlog-proof and
//! tlog-cosignature). A receipt is an inclusion proof together with a checkpoint. It must link the
//! leaf hash that the client received to that checkpoint. The cluster must have signed the
//! checkpoint, and a quorum of replicas must have cosigned it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use nethical_audit::note::{Note, VerifierKey};
use nethical_audit::proof::Proof;
use nethical_audit::tree;
use nethical_protocol::ids::{DecisionId, NodeId};

use crate::check::{Findings, Log};

/// A node's response to a request for a receipt.
pub struct ProofResponse {
    /// The decision's id.
    pub id: DecisionId,
    /// The leaf hash that the client received.
    pub leaf_hash: String,
    /// The node that received the request.
    pub node: NodeId,
    /// The base64-encoded leaf and the text of the receipt, or the error that the node returned.
    pub answer: Result<(String, String), String>,
}

/// Finds receipts that are missing or fail verification.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let judged = findings.proofs.iter().filter_map(|given| {
        let why = judge(findings, given).err()?;
        Some(format!("the receipt of {} from node {}: {why}", given.id, given.node))
    });
    judged.chain(answered(findings)).collect()
}

/// Checks the receipts that were attached to decisions. These receipts were created before their
/// leaves were written to a segment.
fn answered(findings: &Findings<'_>) -> impl Iterator<Item = String> {
    let longest = findings.longest();
    findings.history.receipts().into_iter().filter_map(move |(response, receipt)| {
        let log = longest.get(&response.id.log.group);
        let leaf = log.and_then(|log| log.leaves.get(usize::try_from(response.id.leaf_index).ok()?));
        let why = match leaf {
            Some(leaf) => proven(findings, &leaf.encode(), response.id, &response.leaf_hash, &receipt).err(),
            None => Some("its leaf is not in any audit log".to_owned()),
        };
        why.map(|why| format!("the receipt that came with {}: {why}", response.id))
    })
}

fn judge(findings: &Findings<'_>, given: &ProofResponse) -> Result<(), String> {
    let (leaf, receipt) = given.answer.as_ref().map_err(Clone::clone)?;
    let leaf = STANDARD.decode(leaf).map_err(|error| format!("cannot decode the leaf: {error}"))?;
    let proof = proven(findings, &leaf, given.id, &given.leaf_hash, receipt)?;
    let cosigners = findings.cosigners.iter().map(|vkey| parsed(vkey)).collect::<Result<Vec<_>, _>>()?;
    let note = Note::parse(&proof.checkpoint).map_err(|error| error.to_string())?;
    // If most disks were lost, only the replicas that still have the leaf can cosign, so fewer
    // cosignatures are required.
    let holds = |log: &Log| log.leaves.len() as u64 > given.id.leaf_index;
    let logs = findings.logs.iter().filter(|((group, _), _)| *group == given.id.log.group);
    let left = logs.filter(|(_, log)| holds(log)).count();
    let vouched = note.cosigned_by(&cosigners).len();
    let wanted = left.min(findings.plan.fleet.replicas / 2 + 1);
    match vouched >= wanted {
        true => Ok(()),
        false => Err(format!(
            "{vouched} replicas cosigned its checkpoint; expected {wanted} of the {left} replicas that store the leaf"
        )),
    }
}

/// Parses a receipt and verifies that it links the leaf hash that the client received to a
/// checkpoint that the cluster signed.
fn proven(
    findings: &Findings<'_>,
    leaf: &[u8],
    id: DecisionId,
    hash_text: &str,
    receipt: &str,
) -> Result<Proof, String> {
    if hex::encode(tree::leaf_hash(leaf)) != hash_text {
        return Err("its leaf does not match the hash that the client received".to_owned());
    }
    let keys = findings.keys.get(&id.log.group).into_iter().flatten();
    let keys = keys.map(|key| parsed(key)).collect::<Result<Vec<_>, _>>()?;
    let origin = keys.first().ok_or("there is no verifier key for its log")?.name().to_owned();
    let proof = Proof::parse(receipt).map_err(|error| error.to_string())?;
    if proof.index != id.leaf_index {
        return Err(format!("it proves a different leaf, at index {}", proof.index));
    }
    proof.verify(leaf, &origin, &keys).map_err(|error| error.to_string())?;
    Ok(proof)
}

fn parsed(vkey: &str) -> Result<VerifierKey, String> {
    VerifierKey::parse(vkey).map_err(|error| format!("the verifier key {vkey}: {error}"))
}
