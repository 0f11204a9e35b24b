//! Simulates a witness, an external service that checks and cosigns checkpoints of the audit trail.
//! It never loses the checkpoints that it has cosigned, but it is slow, loses requests and
//! responses, and is unavailable for seconds at a time. It has its own random number generator.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::RngExt;
use rand_chacha::ChaCha12Rng;

use nethical_audit::note::VerifierKey;
use nethical_audit::note::cosign::Cosigner;
use nethical_audit::tree::Hash;
use nethical_audit::witness::{self, CosignedTree, Refusal, Submission};
use nethical_cluster::rules::cache::Rules;
use nethical_cluster::runtime::options::Witness;
use nethical_env::{Clock, HttpClient, HttpResponse};
use nethical_protocol::ids::{GroupId, LogId};

use crate::engine::clock::SimClock;
use crate::engine::rng;
use crate::world::CLUSTER;

/// Fraction of requests that are lost, in thousandths. The same fraction of responses is lost.
const LOST_PERMILLE: u32 = 80;
/// Time is divided into periods of `PERIOD_S` seconds. The witness is unavailable for one period
/// in this many.
const OUTAGE_ONE_IN: u64 = 5;
const PERIOD_S: u64 = 4;
/// Maximum round-trip time of a call to the witness, in milliseconds.
const LATE_MS_MAX: u64 = 900;

/// A simulated witness. Clones share the same state.
#[derive(Clone)]
pub struct SimWitness {
    inner: Arc<Inner>,
}

struct Inner {
    clock: SimClock,
    cosigner: Cosigner,
    state: Mutex<State>,
}

struct State {
    /// Trusted public keys of the log that the witness monitors.
    keys: Vec<VerifierKey>,
    rng: ChaCha12Rng,
    seen: CosignedTree,
    signed: Vec<(u64, Hash)>,
}

impl SimWitness {
    /// Creates a witness that has not cosigned anything yet. Its key and random numbers are derived
    /// from `seed`.
    pub fn new(seed: u64, clock: SimClock) -> Self {
        let cosigner = Cosigner::from_seed("witness.simulated/1", &rng::seed_of(seed, "witness")).expect("a good name");
        let state = State {
            keys: Vec::new(),
            rng: rng::fork(seed, "witness"),
            seen: CosignedTree::nothing(),
            signed: Vec::new(),
        };
        Self { inner: Arc::new(Inner { clock, cosigner, state: Mutex::new(state) }) }
    }

    /// Returns the witness's address and key for the nodes' configuration.
    pub fn config(&self) -> Witness {
        Witness { url: "http://witness.simulated".to_owned(), key: self.inner.cosigner.verifier_key() }
    }

    /// Adds `keys` to the log keys that the witness trusts.
    pub fn learn(&self, keys: Vec<VerifierKey>) {
        let mut state = self.inner.state.lock();
        let new = keys.into_iter().filter(|key| !state.keys.contains(key)).collect::<Vec<_>>();
        state.keys.extend(new);
    }

    /// Waits until a node has the cluster's first signing key, and then trusts that key. This
    /// simulates an operator who configures the witness.
    pub async fn learn_first_key(self, rules: Arc<Rules>) {
        // The wait cannot fail, because the watch channel's sender lives as long as `rules`.
        let _ = rules.revision().wait_for(|_| !rules.view().signing().keys().is_empty()).await;
        let origin = LogId { group: GroupId::CONTROL, era: 1 }.origin(CLUSTER);
        self.learn(rules.view().signing().generations().keys(&origin));
    }

    /// Returns the size and root hash of every tree that the witness has cosigned, oldest first.
    pub fn signed(&self) -> Vec<(u64, Hash)> {
        self.inner.state.lock().signed.clone()
    }

    fn draw_randomness(&self) -> (bool, bool, u64) {
        let rng = &mut self.inner.state.lock().rng;
        let mut lost = || rng.random_range(0..1_000) < LOST_PERMILLE;
        let question = lost();
        let answer = lost();
        (question, answer, rng.random_range(10..LATE_MS_MAX))
    }

    fn is_unavailable(&self) -> bool {
        (self.inner.clock.now().as_secs() / PERIOD_S) % OUTAGE_ONE_IN == OUTAGE_ONE_IN - 1
    }

    fn judge(&self, body: &[u8]) -> Result<String, Refusal> {
        let submission = Submission::parse(body)?;
        let mut state = self.inner.state.lock();
        let checkpoint = witness::trusted(&submission, &state.keys)?;
        let seen = witness::judge(&submission, &checkpoint, state.seen)?;
        state.seen = seen;
        state.signed.push((seen.size, seen.root));
        Ok(self.inner.cosigner.cosign(&checkpoint.text(), self.inner.clock.wall_ns() / 1_000_000_000))
    }
}

impl HttpClient for SimWitness {
    fn get(&self, url: &str, _: Duration) -> BoxFuture<'static, Result<HttpResponse, String>> {
        std::future::ready(Err(format!("the simulated witness does not support GET {url}"))).boxed()
    }

    fn post_json(&self, url: &str, _: Bytes, _: Duration) -> BoxFuture<'static, Result<HttpResponse, String>> {
        std::future::ready(Err(format!("the simulated witness does not accept JSON at {url}"))).boxed()
    }

    fn post(&self, _: &str, body: Bytes, deadline: Duration) -> BoxFuture<'static, Result<HttpResponse, String>> {
        let witness = self.clone();
        async move {
            let (question_lost, answer_lost, late_ms) = witness.draw_randomness();
            let half = Duration::from_millis(late_ms / 2);
            witness.inner.clock.sleep(half).await;
            if question_lost || witness.is_unavailable() {
                witness.inner.clock.sleep(deadline.saturating_sub(half)).await;
                return Err("the witness is unreachable".to_owned());
            }
            let judged = witness.judge(&body);
            witness.inner.clock.sleep(half).await;
            if answer_lost {
                return Err("the response was lost".to_owned());
            }
            let (status, text) = match judged {
                Ok(line) => (200, line),
                Err(refusal) => (refusal.status(), refusal.answer().1),
            };
            Ok(HttpResponse { status, body: Bytes::from(text) })
        }
        .boxed()
    }
}
