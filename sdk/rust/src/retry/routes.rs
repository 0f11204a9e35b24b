//! Chooses the *listener*, which is a node's HTTP or QUIC endpoint, for each attempt.
//!
//! A *route* is a list of listeners in order of preference. It consists of either the configured
//! endpoints or the endpoints named in a redirect. A call starts at the leader of its agents'
//! partition if that leader is on the route. Otherwise, it starts at the first listener that is not
//! cooling down after a failure. The call then tries the listeners in order, skipping any whose
//! [circuit breaker](super::breaker) is open.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use nethical_protocol::action::Action;
use nethical_protocol::error::{Code, Problem, Redirect};
use nethical_protocol::ids::GroupId;

use super::breaker::{Breaker, Failure};
use super::{Connect, Transport, now};

/// Maximum number of entries in the route cache and in the leader cache. Each cache uses about 3 MB
/// when full.
const REMEMBERED_MAX: usize = 65_536;
/// Maximum number of listeners learned from redirects that are cached for reuse across routes.
const LEARNED_MAX: usize = 256;
/// Maximum number of listeners taken from one redirect.
const ROUTE_MAX: usize = 16;
/// A call may follow this many redirects, plus one for each configured listener.
const REDIRECTS_MAX: usize = 3;

/// One node's listener, with its transport and circuit breaker.
pub(super) struct Server {
    /// The listener's address, as `host:port`.
    address: String,
    pub(super) transport: Box<dyn Transport>,
    breaker: Mutex<Breaker>,
}

impl Server {
    fn new(endpoint: &str, transport: Box<dyn Transport>) -> Arc<Self> {
        Arc::new(Self { address: address_of(endpoint).to_owned(), transport, breaker: Mutex::default() })
    }

    fn breaker(&self) -> MutexGuard<'_, Breaker> {
        lock(&self.breaker)
    }

    /// Records that the listener returned final results, which closes its circuit breaker.
    pub(super) fn answered(&self) {
        *self.breaker() = Breaker::default();
    }
}

impl PartialEq for Server {
    fn eq(&self, other: &Self) -> bool {
        self.address == other.address
    }
}

/// A non-empty list of listeners in order of preference.
pub(super) type Route = Arc<[Arc<Server>]>;

/// A key in the route and leader caches: the hash of an agent, tenant or partition. A collision
/// only costs an extra redirect or network hop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key(u64);

impl Key {
    pub(super) fn agent(action: &Action) -> Self {
        Self::of(("agent", &action.tenant, &action.agent))
    }

    pub(super) fn tenant(action: &Action) -> Self {
        Self::of(("tenant", &action.tenant))
    }

    pub(super) fn partition(group: GroupId) -> Self {
        Self::of(("partition", group.0))
    }

    fn of(name: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// The progress of one call through the listeners of a route.
pub(super) struct Walk {
    pub(super) route: Route,
    first: usize,
    /// Number of times that a listener on this route has failed or been skipped. The same listener
    /// can count more than once.
    pub(super) steps: u32,
    /// Number of attempts that could not be sent at all.
    unreached: u32,
    redirects: usize,
    /// The route on which the call started.
    origin: Route,
    /// True if the call started during an outage that is still ongoing. The call then acts as a
    /// probe. It makes one attempt at each listener that has a half-open circuit breaker, without
    /// backoff.
    pub(super) is_probe: bool,
}

impl Walk {
    /// Returns the listener for the next attempt.
    pub(super) fn server(&self) -> &Arc<Server> {
        self.server_at(self.steps)
    }

    fn server_at(&self, step: u32) -> &Arc<Server> {
        &self.route[(self.first + step as usize) % self.route.len()]
    }

    /// Records that the call ended without a final result, so that later calls fail fast while the
    /// breakers are open.
    pub(super) fn give_up(&self) {
        self.origin.iter().chain(self.route.iter()).for_each(|server| server.breaker().give_up(now()));
    }
}

/// All listeners that a client knows, with its cached redirects and partition leaders.
pub(super) struct Routes {
    configured: Route,
    connect: Connect,
    /// Time limit for a single attempt.
    attempt: Duration,
    /// Interval between probes of an open breaker, which is also the minimum cooldown after a
    /// failure.
    rest: Duration,
    learned: Mutex<BTreeMap<String, Arc<Server>>>,
    redirects: Mutex<BTreeMap<Key, Route>>,
    leaders: Mutex<BTreeMap<Key, Arc<Server>>>,
}

impl Routes {
    pub(super) fn new(
        servers: Vec<(String, Box<dyn Transport>)>,
        connect: Connect,
        attempt: Duration,
        rest: Duration,
    ) -> Self {
        let configured = servers.into_iter().map(|(endpoint, transport)| Server::new(&endpoint, transport)).collect();
        let (learned, redirects, leaders) = Default::default();
        Self { configured, connect, attempt, rest, learned, redirects, leaders }
    }

    /// Returns the cached route for the first of `keys` that has one, or otherwise the configured
    /// route.
    pub(super) fn route(&self, keys: &[Key]) -> Route {
        let redirects = lock(&self.redirects);
        keys.iter().find_map(|key| redirects.get(key)).unwrap_or(&self.configured).clone()
    }

    /// Caches `route` for later calls with the same key.
    pub(super) fn remember(&self, key: Key, route: &Route) {
        insert(&mut lock(&self.redirects), key, route.clone(), REMEMBERED_MAX);
    }

    /// Starts a call for the given agents. If they all have the same cached leader, the call starts
    /// at that leader.
    ///
    /// # Errors
    /// Returns `not-ready` during an outage, unless this call is admitted to probe an endpoint. The
    /// error means that nothing has been sent.
    pub(super) fn begin(&self, route: Route, mut agents: impl Iterator<Item = Key>) -> Result<Walk, Problem> {
        let leaders = lock(&self.leaders);
        let leader = agents.next().and_then(|agent| leaders.get(&agent));
        let leader = leader.filter(|leader| agents.all(|agent| leaders.get(&agent) == Some(*leader)));
        let leader = leader.and_then(|leader| route.iter().position(|server| server == leader));
        let (first, is_admitted) = self.first(&route, leader);
        let outage = outage(&route);
        if !is_admitted && let Some(reason) = outage {
            let detail = format!("not sent: the circuit breakers of all endpoints are open; last error: {reason}");
            return Err(Problem::new(Code::NotReady, detail).retry_after_ms(self.rest.as_millis() as u64));
        }
        Ok(Walk {
            origin: route.clone(),
            route,
            first,
            steps: 0,
            unreached: 0,
            redirects: 0,
            is_probe: outage.is_some(),
        })
    }

    /// Returns the index of the best listener to start with, and whether its breaker admitted the
    /// attempt.
    fn first(&self, route: &Route, leader: Option<usize>) -> (usize, bool) {
        let mut preferred = leader.into_iter().chain(0..route.len());
        if let Some(rested) = preferred.find(|at| route[*at].breaker().admit_after_cooldown(now(), self.attempt)) {
            return (rested, true);
        }
        let mut ranked: Vec<usize> = (0..route.len()).collect();
        ranked.sort_by_cached_key(|at| route[*at].breaker().rank());
        let admitted = ranked.iter().find(|at| route[**at].breaker().admit(now(), self.attempt));
        (*admitted.unwrap_or(&ranked[0]), admitted.is_some())
    }

    /// Continues a call on another route.
    fn turn(&self, walk: &Walk, route: Route, redirects: usize) -> Walk {
        let (first, _) = self.first(&route, None);
        Walk { route, first, steps: 0, unreached: 0, redirects, origin: walk.origin.clone(), is_probe: walk.is_probe }
    }

    /// Skips listeners with open circuit breakers before an attempt. If all breakers are open, a
    /// normal call keeps retrying, but a call that is only probing during an outage must end.
    /// Returns `false` if the call must end.
    pub(super) fn advance(&self, walk: &mut Walk) -> bool {
        if walk.steps == 0 {
            return true;
        }
        let end = walk.route.len() as u32 + if walk.is_probe { 0 } else { walk.steps };
        match (walk.steps..end).find(|step| walk.server_at(*step).breaker().admit(now(), self.attempt)) {
            Some(step) => walk.steps = step,
            None if !walk.is_probe => {}
            None if walk.unreached > 0 && self.is_remembered(walk) => {
                *walk = self.turn(walk, self.configured.clone(), 0);
            }
            None => return false,
        }
        true
    }

    fn is_remembered(&self, walk: &Walk) -> bool {
        walk.redirects == 0 && walk.route != self.configured
    }

    /// Caches the leader of an agent's partition. This is the `leader` named in the response, or
    /// otherwise the listener that handled the call.
    pub(super) fn record_leader(&self, walk: &Walk, agent: Key, leader: Option<&str>) {
        let mut leaders = lock(&self.leaders);
        match leader.map(|address| walk.route.iter().find(|server| server.address == address)) {
            Some(Some(server)) => insert(&mut leaders, agent, server.clone(), REMEMBERED_MAX),
            Some(None) => drop(leaders.remove(&agent)),
            None => insert(&mut leaders, agent, walk.server().clone(), REMEMBERED_MAX),
        }
    }

    /// Records a failed attempt and advances to the next listener.
    ///
    /// If no listener on a cached route is reachable, its nodes may have been replaced. The call
    /// then falls back to the configured listeners, which can redirect it again.
    pub(super) fn fail(&self, walk: &mut Walk, failure: Failure, problem: &Problem, begun: Instant) {
        walk.server().breaker().fail(failure, problem.detail.clone(), begun, now(), self.rest);
        walk.steps += 1;
        walk.unreached += u32::from(failure == Failure::NotSent);
        walk.is_probe = walk.is_probe && outage(&walk.route).is_some();
        if walk.unreached as usize >= walk.route.len() && self.is_remembered(walk) {
            *walk = self.turn(walk, self.configured.clone(), 0);
        }
    }

    /// Continues a call on the route that a redirect specifies.
    ///
    /// If this client cannot use any endpoint in the redirect, it tries the other listeners on the
    /// current route, because they may be in a region that is allowed to handle the agent's data.
    /// Returns `None` if there is no listener to try, or if the call has been redirected too often.
    pub(super) fn follow(&self, walk: &Walk, redirect: &Redirect) -> Option<Walk> {
        if walk.redirects >= REDIRECTS_MAX + self.configured.len() {
            return None;
        }
        let is_other = |server: &Arc<Server>| server != walk.server();
        let named = redirect.endpoints.iter().take(ROUTE_MAX).filter_map(|endpoint| self.server(endpoint));
        let mut route: Vec<Arc<Server>> = named.filter(is_other).collect();
        if route.is_empty() {
            route = walk.route.iter().filter(|server| is_other(server)).cloned().collect();
        }
        (!route.is_empty()).then(|| self.turn(walk, route.into(), walk.redirects + 1))
    }

    /// Returns the listener for an endpoint named in a redirect. If the address matches a
    /// configured endpoint, the configured URL scheme is used.
    fn server(&self, endpoint: &str) -> Option<Arc<Server>> {
        let mut learned = lock(&self.learned);
        let configured = self.configured.iter().find(|server| server.address == address_of(endpoint));
        if let Some(known) = configured.or(learned.get(endpoint)) {
            return Some(known.clone());
        }
        let server = Server::new(endpoint, (self.connect)(endpoint)?);
        insert(&mut learned, endpoint.to_owned(), server.clone(), LEARNED_MAX);
        Some(server)
    }
}

/// If all listeners on the route are failing fast, returns the first listener's most recent error
/// message.
fn outage(route: &Route) -> Option<String> {
    let reason = route[0].breaker().outage(now())?.to_owned();
    route[1..].iter().all(|server| server.breaker().outage(now()).is_some()).then_some(reason)
}

fn address_of(endpoint: &str) -> &str {
    endpoint.split_once("://").map_or(endpoint, |(_, address)| address).trim_end_matches('/')
}

/// Inserts an entry into a bounded map. If the map is full, an arbitrary entry is evicted.
fn insert<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: V, entries_max: usize) {
    if map.len() >= entries_max && !map.contains_key(&key) {
        map.pop_first();
    }
    map.insert(key, value);
}

/// Locks a mutex and ignores poisoning. These locks protect only hints, which remain valid after a
/// panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
