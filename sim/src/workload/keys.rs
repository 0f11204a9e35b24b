//! Rotates signing keys, and checks the published checkpoints meanwhile. None may have the
//! signature of a key that was never in force, and none only signatures of retired keys once every
//! node must know of their retirement.

use std::collections::BTreeMap;
use std::time::Duration;

use rand_chacha::ChaCha12Rng;

use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::note::Note;
use nethical_audit::publish::Resource;
use nethical_audit::signing_keys::{Generation, Generations};
use nethical_cluster::api::Service;
use nethical_cluster::rules::contact::revocation_bound;
use nethical_cluster::rules::signing_keys::Signing;
use nethical_env::Clock;
use nethical_protocol::api::*;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, LogId};

use super::Workload;
use crate::administrator::Execute;
use crate::trace::Field;
use crate::world::{CLUSTER, RunningNode};

/// Interval between two looks at the published checkpoints.
const POLL_INTERVAL: Duration = Duration::from_millis(700);
/// Maximum number of looks, and the number after a complete rotation.
const POLLS_MAX: usize = 60;
const POLLS_AFTER_ROTATION: usize = 12;
/// Time after the revocation bound in which a checkpoint that was made earlier may still arrive.
const IN_FLIGHT_GRACE: Duration = Duration::from_secs(4);

/// The cluster's keys, and the time since when each is known to be retired.
#[derive(Default)]
struct KnownKeys(BTreeMap<[u8; 32], Option<Duration>>);

impl KnownKeys {
    fn note(&mut self, generations: &Generations, now: Duration) {
        for Generation { public, until_leaf, .. } in &generations.0 {
            let retired = self.0.entry(*public).or_default();
            *retired = retired.or(until_leaf.map(|_| now));
        }
    }

    /// Returns the violation of a published checkpoint, if there is one.
    fn judge(&self, origin: &str, note: &str, now: Duration) -> Option<String> {
        let heard_by = |retired: Duration| retired + revocation_bound() + IN_FLIGHT_GRACE;
        let keys = |may: &dyn Fn(&Option<Duration>) -> bool| {
            let publics = self.0.iter().filter(|(_, retired)| may(retired)).map(|(public, _)| *public);
            let known = publics.map(|public| Generation { number: 0, public, since_leaf: 0, until_leaf: None });
            Generations(known.collect()).keys(origin)
        };
        let known = keys(&|_| true);
        let note_read = Note::parse(note).ok()?;
        let own = note_read.signatures().iter().filter(|signature| signature.name == origin);
        if let Some(stranger) = own.clone().find(|line| known.iter().all(|key| key.id() != line.key_id)) {
            return Some(format!("{origin} is signed by the key {:08x}, which was never in force", stranger.key_id));
        }
        let current = keys(&|retired| retired.is_none_or(|retired| now < heard_by(retired)));
        match Checkpoint::open(note, origin, &current) {
            Ok(_) => None,
            Err(error) => Some(format!("{origin}: {error}: its lines are by {} keys, all retired", own.count())),
        }
    }
}

impl Workload {
    /// Rotates the cluster's key, or a node's own if `node` is not 0. Watches until the rotation is
    /// complete, and for some time after that.
    pub async fn rotate_keys(self, overlap_s: u64, node: u64, rng: &mut ChaCha12Rng) {
        let spec = RotateSpec { overlap_s: Some(overlap_s), node: (node > 0).then_some(node), ..RotateSpec::default() };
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

    /// Returns true if all running replicas of the control group have completed all rotations.
    fn is_rotated(&self) -> bool {
        let controls = self
            .fleet
            .running_nodes()
            .into_iter()
            .filter_map(|(_, running)| running.handles.replicas.control.read().clone());
        controls.into_iter().all(|control| {
            let signing = Signing::of(control.machine.lock().state.events());
            signing.asked().is_none() && signing.overlapping().is_none() && signing.retiring().next().is_none()
        })
    }

    /// Records the keys that running nodes know, and the control group's state.
    fn record_keys(&self, seen: &mut KnownKeys) {
        let now = self.now();
        for (_, running) in self.fleet.running_nodes() {
            let handles = &running.handles;
            seen.note(&handles.rules.view().signing().generations(), now);
            if let Some(control) = handles.replicas.control.read().clone() {
                let generations = Signing::of(control.machine.lock().state.events()).generations();
                seen.note(&generations, now);
                self.update_witness(&generations);
            }
        }
    }

    /// Gives the witness each new key, as its operators would.
    fn update_witness(&self, generations: &Generations) {
        let origin = LogId { group: GroupId::CONTROL, era: 1 }.origin(CLUSTER);
        self.fleet.witness().learn(generations.keys(&origin));
    }

    /// Reads the checkpoint of one log after the other from every node.
    async fn check_signatures(&self, seen: &mut KnownKeys, at: usize) {
        let groups: Vec<GroupId> = std::iter::once(GroupId::CONTROL).chain(self.fleet.partitions()).collect();
        let group = groups[at % groups.len()];
        let origin = LogId { group, era: 1 }.origin(CLUSTER);
        for (node, running) in self.fleet.running_nodes() {
            let RunningNode { scope, service, .. } = running;
            let asked = scope.spawn(async move { service.published(group, Resource::Checkpoint).await });
            let Ok(Ok(note)) = asked.await else { continue };
            // Include keys that came into force while the checkpoint was made.
            self.record_keys(seen);
            let note = String::from_utf8_lossy(&note).into_owned();
            if let Some(what) = seen.judge(&origin, &note, self.now()) {
                self.fleet.watch().violated("signing", format!("node {node} shows a checkpoint: {what}"));
            }
        }
    }
}

/// Accepts the refusal of a rotation while another one, or its overlap, is in progress.
fn accept_in_progress(problem: Problem) -> Result<VerifierKeys, Problem> {
    if problem.code == Code::InvalidChange { Ok(VerifierKeys::default()) } else { Err(problem) }
}
