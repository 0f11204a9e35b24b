//! A witness outside of the fleet. It keeps its signed checkpoints forever, is slow, loses requests
//! and answers, and is away for seconds at a time. It has its own random numbers.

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

/// Requests of a thousand that never arrive, and answers of a thousand that are lost.
const LOST_PERMILLE: u32 = 80;
/// The witness is away in one of this many periods, and the length of a period in seconds.
const OUTAGE_ONE_IN: u64 = 5;
const STRETCH_S: u64 = 4;
/// Maximum travel time of a request or an answer, in milliseconds.
const LATE_MS_MAX: u64 = 900;

/// The witness. Clones share it.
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
    /// Keys of the log that it watches.
    keys: Vec<VerifierKey>,
    rng: ChaCha12Rng,
    seen: CosignedTree,
    signed: Vec<(u64, Hash)>,
}

impl SimWitness {
    /// Creates a witness without signatures, for the run with this seed.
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

    /// Adds trusted keys.
    pub fn learn(&self, keys: Vec<VerifierKey>) {
        let mut state = self.inner.state.lock();
        let new = keys.into_iter().filter(|key| !state.keys.contains(key)).collect::<Vec<_>>();
        state.keys.extend(new);
    }

    /// Waits until a node knows the cluster's first key, and trusts it, as operators would set the
    /// witness up.
    pub async fn learn_first_key(self, rules: Arc<Rules>) {
        // The sender lives as long as `rules`.
        let _ = rules.revision().wait_for(|_| !rules.view().signing().keys().is_empty()).await;
        let origin = LogId { group: GroupId::CONTROL, era: 1 }.origin(CLUSTER);
        self.learn(rules.view().signing().generations().keys(&origin));
    }

    /// Returns size and root of every signed tree, in order.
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
        (self.inner.clock.now().as_secs() / STRETCH_S) % OUTAGE_ONE_IN == OUTAGE_ONE_IN - 1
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
        std::future::ready(Err(format!("nothing can be read at {url}"))).boxed()
    }

    fn post(&self, _: &str, body: Bytes, deadline: Duration) -> BoxFuture<'static, Result<HttpResponse, String>> {
        let witness = self.clone();
        async move {
            let (question_lost, answer_lost, late_ms) = witness.draw_randomness();
            let half = Duration::from_millis(late_ms / 2);
            witness.inner.clock.sleep(half).await;
            if question_lost || witness.is_unavailable() {
                witness.inner.clock.sleep(deadline.saturating_sub(half)).await;
                return Err("nobody answers".to_owned());
            }
            let judged = witness.judge(&body);
            witness.inner.clock.sleep(half).await;
            if answer_lost {
                return Err("the answer is lost".to_owned());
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
