//! Chooses the listener for each attempt.
//!
//! A *route* is a list of listeners in order of preference: the configured ones, or those to which
//! a node has redirected. A call begins at the leader of its agents if that is on the route, or
//! else at the first listener that is not resting after a failure. It then walks along the route,
//! and skips listeners whose [circuit breakers](super::breaker) are open.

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

/// Maximum number of routes, and of leaders, that are remembered: about 3 MB each.
const REMEMBERED_MAX: usize = 65_536;
/// Maximum number of listeners from redirects that are shared between routes.
const LEARNED_MAX: usize = 256;
/// Maximum number of listeners on the route of a redirect.
const ROUTE_MAX: usize = 16;
/// Number of redirects that a call follows, beside one from each configured listener.
const REDIRECTS_MAX: usize = 3;

/// One node's listener.
pub(super) struct Server {
    /// `host:port`.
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

    /// Notes that it has given final answers, which closes its breaker.
    pub(super) fn answered(&self) {
        *self.breaker() = Breaker::default();
    }
}

impl PartialEq for Server {
    fn eq(&self, other: &Self) -> bool {
        self.address == other.address
    }
}

/// Listeners in order of preference. Never empty.
pub(super) type Route = Arc<[Arc<Server>]>;

/// Hash of what a route or a leader is remembered for. A collision costs a redirect or a hop.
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

/// The way of one call along a route.
pub(super) struct Walk {
    pub(super) route: Route,
    first: usize,
    /// Number of listeners on this route that have failed or were skipped, with repeats.
    pub(super) steps: u32,
    /// Number of attempts that were not even sent.
    unreached: u32,
    redirects: usize,
    /// The route on which the call has begun.
    origin: Route,
    /// True if the call has begun in an outage that still lasts. It tries each half-open listener
    /// once, without pauses.
    pub(super) is_probe: bool,
}

impl Walk {
    /// The listener for the next attempt.
    pub(super) fn server(&self) -> &Arc<Server> {
        self.server_at(self.steps)
    }

    fn server_at(&self, step: u32) -> &Arc<Server> {
        &self.route[(self.first + step as usize) % self.route.len()]
    }

    /// Notes that the call ends without an answer. Later calls do not wait for open breakers.
    pub(super) fn give_up(&self) {
        self.origin.iter().chain(self.route.iter()).for_each(|server| server.breaker().give_up(now()));
    }
}

/// All listeners that a client knows, and what it has learned about them.
pub(super) struct Routes {
    configured: Route,
    connect: Connect,
    /// Time limit of an attempt.
    attempt: Duration,
    /// Time between the probes of an open breaker, and shortest rest after a failure.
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

    /// The route that is remembered under the first of these keys, or else the configured one.
    pub(super) fn route(&self, keys: &[Key]) -> Route {
        let redirects = lock(&self.redirects);
        keys.iter().find_map(|key| redirects.get(key)).unwrap_or(&self.configured).clone()
    }

    /// Sends later calls along this route.
    pub(super) fn remember(&self, key: Key, route: &Route) {
        insert(&mut lock(&self.redirects), key, route.clone(), REMEMBERED_MAX);
    }

    /// Begins a call for these agents: at their leader, if they have the same one.
    ///
    /// # Errors
    /// `not-ready` in an outage, unless this call may probe. Nothing was sent.
    pub(super) fn begin(&self, route: Route, mut agents: impl Iterator<Item = Key>) -> Result<Walk, Problem> {
        let leaders = lock(&self.leaders);
        let leader = agents.next().and_then(|agent| leaders.get(&agent));
        let leader = leader.filter(|leader| agents.all(|agent| leaders.get(&agent) == Some(*leader)));
        let leader = leader.and_then(|leader| route.iter().position(|server| server == leader));
        let (first, is_admitted) = self.first(&route, leader);
        let outage = outage(&route);
        if !is_admitted && let Some(why) = outage {
            let detail = format!("not sent: the circuit breakers of all endpoints are open, after: {why}");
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

    /// Returns the best listener to begin at, and whether its breaker has admitted the attempt.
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

    /// Skips open breakers before an attempt. If all are open, a call keeps its retries, but a
    /// probe ends: then the result is false.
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

    /// Notes who has decided for an agent: the named `leader`, or else the listener that was asked.
    pub(super) fn record_leader(&self, walk: &Walk, agent: Key, leader: Option<&str>) {
        let mut leaders = lock(&self.leaders);
        match leader.map(|address| walk.route.iter().find(|server| server.address == address)) {
            Some(Some(server)) => insert(&mut leaders, agent, server.clone(), REMEMBERED_MAX),
            Some(None) => drop(leaders.remove(&agent)),
            None => insert(&mut leaders, agent, walk.server().clone(), REMEMBERED_MAX),
        }
    }

    /// Records a failed attempt, and moves on. If nobody on a remembered route can be reached, its
    /// members may have been replaced: the configured listeners know.
    pub(super) fn fail(&self, walk: &mut Walk, failure: Failure, problem: &Problem, begun: Instant) {
        walk.server().breaker().fail(failure, problem.detail.clone(), begun, now(), self.rest);
        walk.steps += 1;
        walk.unreached += u32::from(failure == Failure::NotSent);
        walk.is_probe = walk.is_probe && outage(&walk.route).is_some();
        if walk.unreached as usize >= walk.route.len() && self.is_remembered(walk) {
            *walk = self.turn(walk, self.configured.clone(), 0);
        }
    }

    /// The walk that a redirect leads to. If none of its endpoints is fit for this client, the
    /// other listeners of the present route may be inside. `None` if there are none, or after too
    /// many redirects.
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

    /// The listener at an endpoint of a redirect. A configured one keeps its own scheme.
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

/// Returns the first listener's last failure if calls should wait for no listener of a route.
fn outage(route: &Route) -> Option<String> {
    let why = route[0].breaker().outage(now())?.to_owned();
    route[1..].iter().all(|server| server.breaker().outage(now()).is_some()).then_some(why)
}

fn address_of(endpoint: &str) -> &str {
    endpoint.split_once("://").map_or(endpoint, |(_, address)| address).trim_end_matches('/')
}

/// Inserts into a bounded map. A full one forgets an arbitrary entry.
fn insert<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: V, entries_max: usize) {
    if map.len() >= entries_max && !map.contains_key(&key) {
        map.pop_first();
    }
    map.insert(key, value);
}

/// These locks guard only hints, which stay valid after a panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
