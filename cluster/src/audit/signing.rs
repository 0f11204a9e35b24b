//! Signs checkpoints with the zone's current keys, and vouches for them with the node's own key.

use std::sync::Arc;

use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::note::cosign::Cosigner;
use nethical_audit::note::{KeyKind, Signer, VerifierKey};
use nethical_audit::signing_keys::Generations;
use nethical_audit::tree::Hash;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::NodeId;
use nethical_protocol::sometimes;
use nethical_trail::AuditStore;
use nethical_trail::checkpoint::{Public, Signers};

use crate::groups::Core;
use crate::zone::signing_keys::Signing;

/// Verifier key with which this node vouches.
pub fn vkey(core: &Core) -> Option<String> {
    let name = own_name(core, core.shared.options.node);
    VerifierKey::new(&name, KeyKind::Cosigner, own_public(core)?).ok().map(|key| key.to_string())
}

/// Current public keys of the zone, newest first, as far as this node knows.
pub fn in_force(core: &Core) -> Vec<Public> {
    let view = core.shared.view();
    let Generations(generations) = generations(core, view.signing());
    let in_force = generations.iter().rev().filter(|generation| generation.is_in_force());
    in_force.map(|generation| generation.public).collect()
}

/// All generations of the zone's key. Before the first rotation, the one from the keyring.
pub fn generations(core: &Core, signing: &Signing) -> Generations {
    let known = signing.generations();
    if !known.0.is_empty() {
        return known;
    }
    let first =
        |public| nethical_audit::signing_keys::Generation { number: 1, public, since_leaf: 0, until_leaf: None };
    Generations(core.shared.seeds.first().map(first).into_iter().collect())
}

/// Current verifier keys of a log, newest first.
pub fn keys_of(core: &Core, origin: &str) -> Vec<VerifierKey> {
    let keys = in_force(core).into_iter();
    keys.filter_map(|public| VerifierKey::new(origin, KeyKind::Log, public).ok()).collect()
}

/// Fails if this node may not sign, because it has not confirmed the current keys recently.
pub(crate) fn check_heard(core: &Core) -> Result<(), Problem> {
    core.shared.check_heard()
}

/// Signers for a log's checkpoints, one per current key.
///
/// # Errors
/// `not-ready` if a current seed is missing or if the node does not sign. `control-stale` if it has
/// not confirmed the current keys recently.
pub fn signers(core: &Core, store: &AuditStore) -> Result<Arc<Signers>, Problem> {
    check_heard(core)?;
    let by = in_force(core);
    let mut known = store.signers.lock();
    if let Some(known) = known.as_ref().filter(|known| known.by == by) {
        return Ok(known.clone());
    }
    let origin = store.log().origin(&core.shared.options.cluster);
    let signer = |public: &Public| {
        let lacking = || Problem::new(Code::NotReady, "a signing key that is in force is on its way to this node");
        let held = core.shared.seeds.zone(public).ok_or_else(lacking)?;
        Signer::from_seed(&origin, &held.seed).map_err(|error| Problem::new(Code::Internal, error.to_string()))
    };
    let signers = by.iter().map(signer).collect::<Result<Vec<_>, Problem>>()?;
    if signers.is_empty() {
        return Err(Problem::new(Code::NotReady, "this node has no signing key"));
    }
    sometimes!(signers.len() > 1, "a checkpoint was signed by two generations of the zone's key");
    let made = Arc::new(Signers { by, signers });
    *known = Some(made.clone());
    Ok(made)
}

/// Signer with which this node vouches. `None` if its seed is missing or if the node has not
/// confirmed the current key recently.
pub fn cosigner(core: &Core) -> Option<Arc<Cosigner>> {
    check_heard(core).ok()?;
    let public = own_public(core)?;
    let mut known = core.shared.cosigner.lock();
    if let Some((_, known)) = known.as_ref().filter(|(by, _)| *by == public) {
        return Some(known.clone());
    }
    let held = core.shared.seeds.own(&public)?;
    let made = Arc::new(Cosigner::from_seed(&own_name(core, core.shared.options.node), &held.seed).ok()?);
    *known = Some((public, made.clone()));
    Some(made)
}

/// Public key with which this node vouches.
pub fn own_public(core: &Core) -> Option<Public> {
    let view = core.shared.view();
    let turned = view.signing().cosigner(core.shared.options.node.0).map(|key| key.public);
    turned.or_else(|| core.shared.seeds.first_own())
}

/// Name under which a node vouches.
pub fn own_name(core: &Core, node: NodeId) -> String {
    format!("{}/n/{node}", core.shared.options.cluster)
}

/// Signs a checkpoint over stored leaves with the zone's current keys, under the log's origin.
pub fn sign(core: &Core, store: &AuditStore, size: u64, root: Hash) -> Option<String> {
    let signers = signers(core, store).ok()?;
    sign_with(core, store, &signers, size, root)
}

/// Signs like [`sign`], with the given signers.
pub fn sign_with(core: &Core, store: &AuditStore, signers: &Signers, size: u64, root: Hash) -> Option<String> {
    let origin = store.log().origin(&core.shared.options.cluster);
    Checkpoint { origin, size, root }.sign_by(&signers.signers)
}
