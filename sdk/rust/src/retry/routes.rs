//! Chooses the listener for each attempt.
//!
//! A *route* is a list of listeners in order of preference: the configured ones, or those to which
//! a node has redirected. A call begins at the leader of its agents if that is on the route, or
//! else at the first listener that is not resting after a failure. It then walks along the route.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use nethical_protocol::action::Action;
use nethical_protocol::error::Redirect;
use nethical_protocol::ids::GroupId;

use super::{Connect, Transport, now};

/// Maximum number of routes, and of leaders, that are remembered: about 3 MB each.
const REMEMBERED_MAX: usize = 65_536;
/// Maximum number of listeners from redirects that are shared between routes.
const LEARNED_MAX: usize = 256;
/// Maximum number of listeners on the route of a redirect.
const ROUTE_MAX: usize = 16;
/// Number of redirects that a call follows, beside one from each configured listener.
const REDIRECTS_MAX: usize = 3;
/// A listener that gave no answer rests this many times as long as the attempt took, so that asking
/// it again costs little of the caller's time.
const REST_FACTOR: u32 = 10;
/// Longest rest.
const REST_MAX: Duration = Duration::from_secs(30);

/// One node's listener.
pub(super) struct Server {
    /// `host:port`.
    address: String,
    pub(super) transport: Box<dyn Transport>,
    /// End of its rest, if its last attempt has failed.
    rests_until: Mutex<Option<Instant>>,
}

impl Server {
    fn new(endpoint: &str, transport: Box<dyn Transport>) -> Arc<Self> {
        Arc::new(Self { address: address_of(endpoint).to_owned(), transport, rests_until: Mutex::new(None) })
    }

    /// True if a call may begin here. After a rest, one call tries it, and the others wait for at
    /// most `attempt` until that has succeeded.
    fn may_begin(&self, attempt: Duration) -> bool {
        match &mut *lock(&self.rests_until) {
            None => true,
            Some(until) if *until > now() => false,
            Some(until) => {
                *until = now() + attempt;
                true
            }
        }
    }

    /// Notes that it has given final answers.
    pub(super) fn answered(&self) {
        *lock(&self.rests_until) = None;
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
    /// Number of failed attempts on this route.
    pub(super) failures: u32,
    /// Number of them that were not even sent.
    unreached: u32,
    redirects: usize,
}

impl Walk {
    /// The listener for the next attempt.
    pub(super) fn server(&self) -> &Arc<Server> {
        &self.route[(self.first + self.failures as usize) % self.route.len()]
    }
}

/// How an attempt has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    NotSent,
    Lost,
    /// The node has answered with a problem.
    Problem,
}

/// All listeners that a client knows, and what it has learned about them.
pub(super) struct Routes {
    configured: Route,
    connect: Connect,
    /// Time limit of an attempt.
    attempt: Duration,
    /// Shortest rest after a failure.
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

    /// Begins a walk for these agents: at their leader, if they have the same one.
    pub(super) fn begin(&self, route: Route, mut agents: impl Iterator<Item = Key>) -> Walk {
        let leaders = lock(&self.leaders);
        let leader = agents.next().and_then(|agent| leaders.get(&agent));
        let leader = leader.filter(|leader| agents.all(|agent| leaders.get(&agent) == Some(*leader)));
        let leader = leader.and_then(|leader| route.iter().position(|server| server == leader));
        let ready = leader.into_iter().chain(0..route.len()).find(|at| route[*at].may_begin(self.attempt));
        let rested = || (0..route.len()).min_by_key(|at| *lock(&route[*at].rests_until));
        let first = ready.or_else(rested).unwrap_or_default();
        Walk { route, first, failures: 0, unreached: 0, redirects: 0 }
    }

    /// Notes who has decided for an agent: the named `leader`, or else the listener that was asked.
    pub(super) fn note_leader(&self, walk: &Walk, agent: Key, leader: Option<&str>) {
        let mut leaders = lock(&self.leaders);
        match leader.map(|address| walk.route.iter().find(|server| server.address == address)) {
            Some(Some(server)) => insert(&mut leaders, agent, server.clone(), REMEMBERED_MAX),
            Some(None) => drop(leaders.remove(&agent)),
            None => insert(&mut leaders, agent, walk.server().clone(), REMEMBERED_MAX),
        }
    }

    /// Lets the listener of a failed attempt rest, and moves on. If nobody on a remembered route
    /// can be reached, its members may have been replaced: the configured listeners know.
    pub(super) fn fail(&self, walk: &mut Walk, failure: Failure, took: Duration) {
        let rest = if failure == Failure::Problem { Duration::ZERO } else { (took * REST_FACTOR).min(REST_MAX) };
        *lock(&walk.server().rests_until) = Some(now() + rest.max(self.rest));
        walk.failures += 1;
        walk.unreached += u32::from(failure == Failure::NotSent);
        if walk.redirects == 0 && walk.unreached as usize >= walk.route.len() && walk.route != self.configured {
            *walk = self.begin(self.configured.clone(), std::iter::empty());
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
        let begin =
            || Walk { redirects: walk.redirects + 1, ..self.begin(route.as_slice().into(), std::iter::empty()) };
        (!route.is_empty()).then(begin)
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
