//! Signs checkpoints with the cluster's active signing keys, and cosigns them with this node's
//! cosigning key.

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
    /// The seeds (private keys) that this node uses to sign and cosign.
    pub seeds: SigningSeeds,
    /// The most recently used cosigner, cached together with its public key.
    pub cosigner: Mutex<Option<(Public, Arc<Cosigner>)>>,
}

/// Returns the verifier key for this node's cosignatures, in text form.
pub fn vkey(signer: &CheckpointSigner) -> Option<String> {
    let name = own_name(signer, signer.options.node);
    VerifierKey::new(&name, KeyKind::Cosigner, cosigner_public_key(signer)?).ok().map(|key| key.to_string())
}

/// Returns the public keys of the cluster's active signing keys, newest first, from this node's
/// copy of the control state.
pub fn in_force(signer: &CheckpointSigner) -> Vec<Public> {
    let view = signer.rules.view();
    let Generations(generations) = view.signing().generations();
    let in_force = generations.iter().rev().filter(|generation| generation.is_currently_active());
    in_force.map(|generation| generation.public).collect()
}

/// Returns the active verifier keys (public keys) of the log named `origin`, newest first.
pub fn keys_of(signer: &CheckpointSigner, origin: &str) -> Vec<VerifierKey> {
    let keys = in_force(signer).into_iter();
    keys.filter_map(|public| VerifierKey::new(origin, KeyKind::Log, public).ok()).collect()
}

/// Returns the signers for a log's checkpoints, one per active signing key.
///
/// # Errors
/// Returns `not-ready` if this node is missing the seed of an active key, or if the replica has not
/// passed the startup check that compares its data with the backup. Returns
/// `control-group-unreachable` if the node has not recently confirmed which keys are active.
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

/// Returns one signer per active signing key. The signatures carry `name` instead of the name of an
/// audit log.
///
/// # Errors
/// Returns `not-ready` if this node is missing the seed of an active key. Returns
/// `control-group-unreachable` if the node has not recently confirmed which keys are active.
pub fn signers_named(signer: &CheckpointSigner, name: &str) -> Result<Vec<Signer>, Problem> {
    signer.rules.check_caught_up()?;
    signers_of(signer, &in_force(signer), name)
}

fn signers_of(signer: &CheckpointSigner, keys: &[Public], name: &str) -> Result<Vec<Signer>, Problem> {
    let signer_of = |public: &Public| {
        let lacking = || {
            Problem::new(
                Code::NotReady,
                "cannot sign audit data: this node has not received an active \
            signing key yet",
            )
        };
        let held = signer.seeds.cluster(public).ok_or_else(lacking)?;
        Signer::from_seed(name, &held.seed).map_err(|error| Problem::new(Code::Internal, error.to_string()))
    };
    if keys.is_empty() { Err(no_key()) } else { keys.iter().map(signer_of).collect() }
}

/// Returns this node's cosigner, or `None` if the seed is missing or the node has not recently
/// confirmed which cosigning key is active.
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

/// Returns the public key of this node's active cosigning key.
pub fn cosigner_public_key(signer: &CheckpointSigner) -> Option<Public> {
    let view = signer.rules.view();
    let turned = view.signing().cosigner(signer.options.node.0).map(|key| key.public);
    turned.or_else(|| signer.seeds.first_own())
}

/// Returns the key name that appears in the cosignatures of `node`.
pub fn own_name(signer: &CheckpointSigner, node: NodeId) -> String {
    format!("{}/n/{node}", signer.options.cluster)
}

/// Signs a checkpoint of the log in `store` with the cluster's active signing keys. Returns `None`
/// if this node cannot sign at the moment.
pub fn sign(signer: &CheckpointSigner, store: &AuditStore, size: u64, root: Hash) -> Option<String> {
    let signers = signers(signer, store).ok()?;
    sign_with(signer, store, &signers, size, root).ok()
}

/// Signs a checkpoint like [`sign`], but uses the given signers.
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

/// Returns the error for a node that has not yet received the cluster's first signing key.
pub(crate) fn no_key() -> Problem {
    Problem::new(Code::NotReady, "cannot sign audit data: this node has not received the cluster's signing key yet")
}
