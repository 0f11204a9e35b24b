//! Signs checkpoints with the cluster's current keys, and vouches for them with the node's own key.

use std::sync::Arc;

use parking_lot::Mutex;

use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::note::cosign::Cosigner;
use nethical_audit::note::{KeyKind, Signer, VerifierKey};
use nethical_audit::signing_keys::Generations;
use nethical_audit::tree::Hash;
use nethical_audit_store::AuditStore;
use nethical_audit_store::checkpoint::{Public, Signers};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::NodeId;
use nethical_protocol::sometimes;

use crate::audit::signing::signing_seeds::SigningSeeds;
use crate::rules::cache::Rules;
use crate::runtime::backup_state::BackupState;
use crate::runtime::options::Options;

pub mod keys;
pub mod signing_seeds;

/// Signs and cosigns checkpoints.
pub struct CheckpointSigner {
    pub options: Arc<Options>,
    pub rules: Arc<Rules>,
    pub backup: Arc<BackupState>,
    /// Seeds of the keys with which this node signs and vouches.
    pub seeds: SigningSeeds,
    /// Signer with which this node last vouched, with its public key.
    pub cosigner: Mutex<Option<(Public, Arc<Cosigner>)>>,
}

/// Verifier key with which this node vouches.
pub fn vkey(signer: &CheckpointSigner) -> Option<String> {
    let name = own_name(signer, signer.options.node);
    VerifierKey::new(&name, KeyKind::Cosigner, cosigner_public_key(signer)?).ok().map(|key| key.to_string())
}

/// Current public keys of the cluster, newest first, as far as this node knows.
pub fn in_force(signer: &CheckpointSigner) -> Vec<Public> {
    let view = signer.rules.view();
    let Generations(generations) = view.signing().generations();
    let in_force = generations.iter().rev().filter(|generation| generation.is_currently_active());
    in_force.map(|generation| generation.public).collect()
}

/// Current verifier keys of a log, newest first.
pub fn keys_of(signer: &CheckpointSigner, origin: &str) -> Vec<VerifierKey> {
    let keys = in_force(signer).into_iter();
    keys.filter_map(|public| VerifierKey::new(origin, KeyKind::Log, public).ok()).collect()
}

/// Signers for a log's checkpoints, one per current key.
///
/// # Errors
/// `not-ready` if a current seed is missing or if the node does not sign. `control-group-unreachable` if it has
/// not confirmed the current keys recently.
pub fn signers(signer: &CheckpointSigner, store: &AuditStore) -> Result<Arc<Signers>, Problem> {
    signer.rules.check_caught_up()?;
    signer.backup.require_backup_checked(store.log().group)?;
    let by = in_force(signer);
    let mut known = store.signers.lock();
    if let Some(known) = known.as_ref().filter(|known| known.by == by) {
        return Ok(known.clone());
    }
    let signers = signers_of(signer, &by, &store.log().origin(&signer.options.cluster))?;
    sometimes!(signers.len() > 1, "a checkpoint was signed by two generations of the cluster's key");
    let made = Arc::new(Signers { by, signers });
    *known = Some(made.clone());
    Ok(made)
}

/// Signers under a name that is no log's, one per current key.
///
/// # Errors
/// Fails like [`signers`].
pub fn signers_named(signer: &CheckpointSigner, name: &str) -> Result<Vec<Signer>, Problem> {
    signer.rules.check_caught_up()?;
    signers_of(signer, &in_force(signer), name)
}

fn signers_of(signer: &CheckpointSigner, keys: &[Public], name: &str) -> Result<Vec<Signer>, Problem> {
    let signer_of = |public: &Public| {
        let lacking = || Problem::new(Code::NotReady, "a signing key that is in force is on its way to this node");
        let held = signer.seeds.cluster(public).ok_or_else(lacking)?;
        Signer::from_seed(name, &held.seed).map_err(|error| Problem::new(Code::Internal, error.to_string()))
    };
    if keys.is_empty() { Err(no_key()) } else { keys.iter().map(signer_of).collect() }
}

/// Signer with which this node vouches. `None` if its seed is missing or if the node has not
/// confirmed the current key recently.
pub fn cosigner(signer: &CheckpointSigner) -> Option<Arc<Cosigner>> {
    signer.rules.check_caught_up().ok()?;
    let public = cosigner_public_key(signer)?;
    let mut known = signer.cosigner.lock();
    if let Some((_, known)) = known.as_ref().filter(|(by, _)| *by == public) {
        return Some(known.clone());
    }
    let held = signer.seeds.own(&public)?;
    let made = Arc::new(Cosigner::from_seed(&own_name(signer, signer.options.node), &held.seed).ok()?);
    *known = Some((public, made.clone()));
    Some(made)
}

/// Public key with which this node vouches.
pub fn cosigner_public_key(signer: &CheckpointSigner) -> Option<Public> {
    let view = signer.rules.view();
    let turned = view.signing().cosigner(signer.options.node.0).map(|key| key.public);
    turned.or_else(|| signer.seeds.first_own())
}

/// Name under which a node vouches.
pub fn own_name(signer: &CheckpointSigner, node: NodeId) -> String {
    format!("{}/n/{node}", signer.options.cluster)
}

/// Signs a checkpoint over stored leaves with the cluster's current keys, under the log's origin.
pub fn sign(signer: &CheckpointSigner, store: &AuditStore, size: u64, root: Hash) -> Option<String> {
    let signers = signers(signer, store).ok()?;
    sign_with(signer, store, &signers, size, root).ok()
}

/// Signs like [`sign`], with the given signers.
pub fn sign_with(
    signer: &CheckpointSigner,
    store: &AuditStore,
    signers: &Signers,
    size: u64,
    root: Hash,
) -> Result<String, Problem> {
    let origin = store.log().origin(&signer.options.cluster);
    Checkpoint { origin, size, root }.sign_by(&signers.signers).ok_or_else(no_key)
}

/// This node has not heard of the cluster's first key.
pub(crate) fn no_key() -> Problem {
    Problem::new(Code::NotReady, "this node does not know the cluster's signing key yet")
}
