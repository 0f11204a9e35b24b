//! Creates and revokes API keys, and continuously checks how every node authenticates them.
//!
//! Once the creation of a key is acknowledged, no node may reject the key as unknown. Once its
//! revocation is acknowledged, no node may accept the key again. A node may always respond that it
//! cannot check the key because its copy of the cluster's configuration is out of date.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand_chacha::ChaCha12Rng;

use nethical_cluster::api::Service;
use nethical_env::Clock;
use nethical_protocol::api::*;
use nethical_protocol::control::Proof;
use nethical_protocol::control::caller::Role;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::sometimes;

use super::{Workload, in_force};
use crate::administrator::Execute;
use crate::plan::tenants::SPREAD;
use crate::trace::Field;
use crate::world::Fleet;

/// Interval between two polls of all nodes. A node that returns after an outage may have an
/// outdated list of API keys, but only until it receives its next response from another node. To
/// catch that short period, the interval is shorter than most latencies between nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The API keys of a run by id, each with its acknowledged state. Clones share the same map.
#[derive(Clone, Default)]
pub struct Callers(Arc<Mutex<BTreeMap<String, (Proof, KeyState)>>>);

/// The acknowledged state of an API key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyState {
    Issued,
    Revoked,
}

impl Callers {
    /// Repeatedly presents every API key to every running node and reports wrong responses. Runs
    /// until the task is cancelled.
    pub async fn watch(self, fleet: Fleet) {
        loop {
            fleet.clock().sleep(POLL_INTERVAL).await;
            let keys = self.0.lock().clone();
            for (id, (proof, known)) in keys {
                let wrong = fleet.running_nodes().into_iter().find_map(|(node, running)| {
                    let why = judge(known, running.service.identify(&proof).err().as_ref())?;
                    Some(format!("node {node} {why} {id}"))
                });
                if let Some(what) = wrong {
                    self.0.lock().remove(&id);
                    fleet.watch().violated("callers", what);
                }
            }
        }
    }
}

/// Returns a description of the violation if a node's response contradicts the key's acknowledged
/// state. `refused` is `None` if the node accepted the key.
fn judge(known: KeyState, refused: Option<&Problem>) -> Option<&'static str> {
    match (known, refused.map(|problem| problem.code)) {
        (KeyState::Revoked, None) => Some("recognises the revoked key"),
        (KeyState::Issued, Some(Code::Unauthenticated)) => Some("does not know the issued key"),
        _ => None,
    }
}

impl Workload {
    /// Creates an API key and revokes it after `for_ms`.
    pub async fn issue_and_revoke_key(self, for_ms: u64, rng: &mut ChaCha12Rng) {
        let made = self.administer(rng, |service| async move {
            let made = service.execute(CreateKey { body: spec() }).await?;
            in_force(made.ack.clone()).map(|()| made)
        });
        let made = made.await;
        self.note_key("key", made.as_ref().map(|made| made.credential.id.as_str()));
        let Ok(NewKey { key: Some(key), credential, .. }) = made else { return };
        let id = credential.id;
        let proof = Proof::Key(key);
        self.callers.0.lock().insert(id.clone(), (proof.clone(), KeyState::Issued));
        self.fleet.clock().sleep(Duration::from_millis(for_ms)).await;
        self.callers.0.lock().remove(&id);
        let revoked = id.clone();
        let revoked = self.administer(rng, move |service| {
            let id = revoked.clone();
            async move {
                service
                    .execute(RevokeKey { id, query: RevokeSpec::default() })
                    .await
                    .and_then(|answer| in_force(answer.ack))
            }
        });
        let revoked = revoked.await;
        self.note_key("revocation", revoked.as_ref().map(|()| id.as_str()));
        if revoked.is_ok() {
            sometimes!(true, "a key was revoked");
            self.callers.0.lock().insert(id, (proof, KeyState::Revoked));
        }
    }

    fn note_key(&self, kind: &'static str, answer: Result<&str, &Problem>) {
        self.history.ordered(answer.is_ok());
        let words = answer.map_or_else(ToString::to_string, str::to_owned);
        self.fleet.event(None, kind, &[("what", Field::Text(&words))]);
    }
}

fn spec() -> KeySpec {
    let name = "courier".to_owned();
    let tenant = SPREAD.to_owned();
    KeySpec {
        groups: Vec::new(),
        name,
        role: Role::Gateway,
        tenant,
        agents: Vec::new(),
        home: None,
        ttl_s: 0,
        certificate: None,
        regions: Vec::new(),
    }
}
