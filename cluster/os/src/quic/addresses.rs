//! Finds the address of a peer again before each dial.
//!
//! A peer is known by a name, because its machine may change. If a name has several addresses, they
//! take turns. This module opens no connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::task::JoinHandle;

use nethical_env::{Clock, Scope};

/// Time that a dial waits for the resolver.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a dial that has no answer yet checks that the name still leads there.
const RESOLVE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of addresses of one name. Further ones are ignored.
const ADDRESSES_MAX: usize = 16;

/// Looks up the present addresses of `host:port`, the best ones first. It never gets an IP address.
/// It may take its time: the dialer bounds its own wait, and asks one question at a time.
pub type Resolve = dyn Fn(&str) -> BoxFuture<'static, Resolution> + Send + Sync;

/// Addresses behind a name, or the resolver's error.
pub type Resolution = io::Result<Vec<SocketAddr>>;

/// Asks the operating system.
pub(super) fn system_resolve(name: &str) -> BoxFuture<'static, Resolution> {
    let name = name.to_owned();
    async move { Ok(tokio::net::lookup_host(name).await?.collect()) }.boxed()
}

/// Addresses of one peer, as one dialer sees them.
pub(super) struct Addresses {
    scope: Scope,
    clock: Arc<dyn Clock>,
    resolve: Arc<Resolve>,
    /// A name, and the resolver's answer to come. The question outlives the dial that asked it, so
    /// a slow resolver never has more than one of a dialer.
    asked: Option<(String, JoinHandle<Resolution>)>,
    turns: AddressOrder,
}

impl Addresses {
    pub(super) fn new(scope: Scope, clock: Arc<dyn Clock>, resolve: Arc<Resolve>) -> Self {
        Self { scope, clock, resolve, asked: None, turns: AddressOrder::default() }
    }

    /// Address for the next dial to `host:port`. The error names it, and says why there is none.
    pub(super) async fn next(&mut self, name: &str) -> Result<SocketAddr, String> {
        if let Ok(address) = name.parse() {
            return Ok(address);
        }
        let found = self.look_up(name).await.map_err(|why| format!("cannot resolve {name}: {why}"))?;
        self.turns.next(found).ok_or_else(|| format!("cannot resolve {name}: it has no address"))
    }

    /// Completes when the name no longer leads to the address. An IP address leads to itself for
    /// ever.
    pub(super) async fn moved_from(&mut self, address: SocketAddr, name: &str) {
        if name.parse::<SocketAddr>().is_ok() {
            return std::future::pending().await;
        }
        loop {
            self.clock.tick(RESOLVE_INTERVAL).await;
            if self.look_up(name).await.is_ok_and(|found| !found.contains(&address)) {
                return;
            }
        }
    }

    /// Notes that a connection to this address lasted. The next dial begins with it if the name
    /// still leads there. An answer from before the connection is too old to say so.
    pub(super) fn worked(&mut self, address: SocketAddr) {
        self.asked = None;
        self.turns = AddressOrder { worked: Some(address), tried: Vec::new() };
    }

    async fn look_up(&mut self, name: &str) -> Result<Vec<SocketAddr>, String> {
        self.asked.take_if(|(asked, _)| asked != name);
        let ask = || (name.to_owned(), self.scope.spawn((self.resolve)(name)));
        let (_, answer) = self.asked.get_or_insert_with(ask);
        let found = nethical_env::timeout(&*self.clock, RESOLVE_TIMEOUT, answer).await;
        let found = found.ok_or_else(|| format!("no answer within {} s", RESOLVE_TIMEOUT.as_secs()))?;
        self.asked = None;
        found.map_err(|_| "the lookup was broken off".to_owned())?.map_err(|error| error.to_string())
    }
}

/// Order in which the addresses of a name are tried.
#[derive(Default)]
struct AddressOrder {
    /// Address of the last connection that lasted.
    worked: Option<SocketAddr>,
    /// Addresses dialled since then.
    tried: Vec<SocketAddr>,
}

impl AddressOrder {
    /// Chooses the address that worked last, then the others. After all of them, starts over.
    fn next(&mut self, mut found: Vec<SocketAddr>) -> Option<SocketAddr> {
        if let Some(at) = found.iter().position(|address| Some(*address) == self.worked) {
            found[..=at].rotate_right(1);
        }
        found.truncate(ADDRESSES_MAX);
        self.tried.retain(|address| found.contains(address));
        let next = match found.iter().find(|address| !self.tried.contains(address)) {
            Some(fresh) => *fresh,
            None => {
                self.tried.clear();
                *found.first()?
            }
        };
        self.tried.push(next);
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use nethical_env::clock::RealClock;

    use super::*;

    fn addresses(ports: &[u16]) -> Vec<SocketAddr> {
        ports.iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port))).collect()
    }

    #[test]
    fn addresses_take_turns_and_the_one_that_worked_comes_first() {
        let mut turns = AddressOrder::default();
        let next = |turns: &mut AddressOrder, found: &[u16]| turns.next(addresses(found)).map(|address| address.port());
        assert_eq!(next(&mut turns, &[]), None);
        // The resolver may change the order from one answer to the next.
        for (found, port) in [([1, 2, 3], 1), ([2, 1, 3], 2), ([1, 2, 3], 3), ([1, 2, 3], 1)] {
            assert_eq!(next(&mut turns, &found), Some(port), "of {found:?}");
        }
        turns = AddressOrder { worked: Some(addresses(&[3])[0]), tried: Vec::new() };
        assert_eq!([(); 4].map(|()| next(&mut turns, &[1, 2, 3])), [Some(3), Some(1), Some(2), Some(3)]);
        assert_eq!(next(&mut turns, &[9]), Some(9), "the peer moved");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_resolver_has_one_question_and_its_late_answer_counts() {
        let asked = Arc::new(AtomicUsize::new(0));
        let count = asked.clone();
        let resolve = move |_: &str| {
            count.fetch_add(1, Ordering::Relaxed);
            let clock = RealClock::new();
            async move {
                clock.sleep(2 * RESOLVE_TIMEOUT - Duration::from_millis(500)).await;
                Ok(addresses(&[7]))
            }
            .boxed()
        };
        let mut slow = Addresses::new(Scope::new([1; 32]), Arc::new(RealClock::new()), Arc::new(resolve));
        assert_eq!(slow.next("127.0.0.1:5").await, Ok(addresses(&[5])[0]), "no question");
        assert_eq!(slow.next("a.test:1").await, Err("cannot resolve a.test:1: no answer within 2 s".to_owned()));
        assert_eq!(slow.next("a.test:1").await, Ok(addresses(&[7])[0]));
        assert_eq!(asked.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_dial_learns_that_its_peer_has_moved() {
        let asked = AtomicUsize::new(0);
        let resolve = move |_: &str| {
            let found = match asked.fetch_add(1, Ordering::Relaxed) {
                0 => Ok(addresses(&[1, 2])),
                1 => Err(io::Error::other("a passing fault")),
                _ => Ok(addresses(&[2])),
            };
            futures::future::ready(found).boxed()
        };
        let clock = Arc::new(RealClock::new());
        let mut moving = Addresses::new(Scope::new([1; 32]), clock.clone(), Arc::new(resolve));
        moving.moved_from(addresses(&[1])[0], "a.test:1").await;
        assert!((3 * RESOLVE_INTERVAL..4 * RESOLVE_INTERVAL).contains(&clock.now()), "after {:?}", clock.now());
    }
}
