//! Rotates signing keys, and checks the audit log checkpoints that nodes publish during the
//! rotation.
//!
//! A checkpoint must never be signed by a key that was never active. After a key is retired, the
//! nodes have a limited time to learn of this. Once that time has passed, every checkpoint needs at
//! least one signature from a key that is not retired.

use std::collections::BTreeMap;
use std::time::Duration;

use rand_chacha::ChaCha12Rng;

use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::note::Note;
use nethical_audit::publish::Resource;
use nethical_audit::signing_keys::{Generation, Generations};
use nethical_cluster::api::Service;
use nethical_cluster::rules::contact::revocation_bound;
use nethical_env::Clock;
use nethical_protocol::api::*;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, LogId};

use super::Workload;
use crate::administrator::Execute;
use crate::trace::Field;
use crate::world::{CLUSTER, RunningNode};

/// Interval between two polls of the published checkpoints.
const POLL_INTERVAL: Duration = Duration::from_millis(700);
/// Maximum number of polls in total, and the number of polls after a rotation has completed.
const POLLS_MAX: usize = 60;
const POLLS_AFTER_ROTATION: usize = 12;
/// Grace period that starts at the deadline for nodes to learn that a key is retired. The key's
/// signatures are still accepted during it, because a checkpoint that was signed earlier may be in
/// flight.
const IN_FLIGHT_GRACE: Duration = Duration::from_secs(4);

/// The cluster's public signing keys, each with the time at which it was first seen as retired.
#[derive(Default)]
struct KnownKeys(BTreeMap<[u8; 32], Option<Duration>>);

impl KnownKeys {
    fn note(&mut self, generations: &Generations, now: Duration) {
        for Generation { public, until_leaf, .. } in &generations.0 {
            let retired = self.0.entry(*public).or_default();
            *retired = retired.or(until_leaf.map(|_| now));
        }
    }

    /// Validates the signatures of a published checkpoint. Returns a description of the violation,
    /// if there is one.
    fn judge(&self, origin: &str, note: &str, now: Duration) -> Option<String> {
        let heard_by = |retired: Duration| retired + revocation_bound() + IN_FLIGHT_GRACE;
        let keys = |may: &dyn Fn(&Option<Duration>) -> bool| {
            let publics = self.0.iter().filter(|(_, retired)| may(retired)).map(|(public, _)| *public);
            let known = publics.map(|public| Generation {
                number: 0,
                public,
                since_leaf: 0,
                until_leaf: None,
                endorsement: None,
            });
            Generations(known.collect()).keys(origin)
        };
        let known = keys(&|_| true);
        let note_read = Note::parse(note).ok()?;
        let own = note_read.signatures().iter().filter(|signature| signature.name == origin);
        if let Some(stranger) = own.clone().find(|line| known.iter().all(|key| key.id() != line.key_id)) {
            return Some(format!(
                "a checkpoint of {origin} is signed by the key {:08x}, which was never active",
                stranger.key_id
            ));
        }
        let current = keys(&|retired| retired.is_none_or(|retired| now < heard_by(retired)));
        match Checkpoint::open(note, origin, &current) {
            Ok(_) => None,
            Err(error) => Some(format!(
                "a checkpoint of {origin} fails verification ({error}), because all {} keys that signed it are retired",
                own.count()
            )),
        }
    }
}

impl Workload {
    /// Rotates the cluster's signing key, or the cosigning key of `node` if it is not 0. Checks the
    /// published checkpoints until some time after the rotation has completed.
    pub async fn rotate_keys(self, overlap_s: u64, node: u64, rng: &mut ChaCha12Rng) {
        let spec = RotateSpec {
            overlap_s: (node == 0).then_some(overlap_s),
            node: (node > 0).then_some(node),
            ..RotateSpec::default()
        };
        let mut seen = KnownKeys::default();
        self.record_keys(&mut seen);
        let asked = self.administer(rng, move |service| {
            let spec = spec.clone();
            async move { service.execute(RotateKeys { body: spec }).await.or_else(accept_in_progress) }
        });
        let asked = asked.await;
        self.history.ordered(asked.is_ok());
        let words = asked.as_ref().map_or_else(ToString::to_string, |_| format!("overlap {overlap_s} s, node {node}"));
        self.fleet.event(None, "keys", &[("what", Field::Text(&words))]);
        let mut behind = 0;
        for at in 0..POLLS_MAX {
            self.fleet.clock().sleep(POLL_INTERVAL).await;
            self.check_signatures(&mut seen, at).await;
            behind = if self.is_rotated() { behind + 1 } else { 0 };
            if behind >= POLLS_AFTER_ROTATION {
                break;
            }
        }
    }

    /// Returns `true` if no rotation is in progress on any running replica of the control group.
    fn is_rotated(&self) -> bool {
        let controls = self
            .fleet
            .running_nodes()
            .into_iter()
            .filter_map(|(_, running)| running.handles.replicas.control.read().clone());
        controls.into_iter().all(|control| {
            let signing = control.machine.lock().state.signing().clone();
            signing.asked().is_none() && signing.overlapping().is_none() && signing.retiring().next().is_none()
        })
    }

    /// Adds the signing keys that the running nodes know to `seen`. They are read from each node's
    /// cached configuration and from its replica of the control group.
    fn record_keys(&self, seen: &mut KnownKeys) {
        let now = self.now();
        for (_, running) in self.fleet.running_nodes() {
            let handles = &running.handles;
            seen.note(&handles.rules.view().signing().generations(), now);
            if let Some(control) = handles.replicas.control.read().clone() {
                let generations = control.machine.lock().state.signing().generations();
                seen.note(&generations, now);
                self.update_witness(&generations);
            }
        }
    }

    /// Adds new signing keys to the witness's trusted keys, as the witness's operators would.
    fn update_witness(&self, generations: &Generations) {
        let origin = LogId { group: GroupId::CONTROL, era: 1 }.origin(CLUSTER);
        self.fleet.witness().learn(generations.keys(&origin));
    }

    /// Reads one log's checkpoint from every running node and validates its signatures. The poll
    /// number `at` selects the log round-robin.
    async fn check_signatures(&self, seen: &mut KnownKeys, at: usize) {
        let groups: Vec<GroupId> = std::iter::once(GroupId::CONTROL).chain(self.fleet.partitions()).collect();
        let group = groups[at % groups.len()];
        let origin = LogId { group, era: 1 }.origin(CLUSTER);
        for (node, running) in self.fleet.running_nodes() {
            let RunningNode { scope, service, .. } = running;
            let asked = scope.spawn(async move { service.published(group, Resource::Checkpoint).await });
            let Ok(Ok(note)) = asked.await else { continue };
            // Include keys that became active while the checkpoint was being created.
            self.record_keys(seen);
            let note = String::from_utf8_lossy(&note).into_owned();
            if let Some(what) = seen.judge(&origin, &note, self.now()) {
                self.fleet.watch().violated("signing", format!("node {node} serves an invalid checkpoint: {what}"));
            }
        }
    }
}

/// Treats a refused rotation as a success. The cluster is right to refuse while an earlier rotation
/// is in progress, including the overlap period in which both keys sign.
fn accept_in_progress(problem: Problem) -> Result<VerifierKeys, Problem> {
    if problem.code == Code::InvalidChange { Ok(VerifierKeys::default()) } else { Err(problem) }
}
