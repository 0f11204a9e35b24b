//! Tests of closing idle leases. Each user has a shared budget, which must stay exact while leases
//! are closed, messages are lost or repeated, the parent changes and the cluster is restored.

use std::collections::BTreeMap;

use proptest::prelude::*;

use nethical_ledger::command::{
    ChargeV1, CloseStepV1, DecideV1, HeaderV1, LeaseDemandV1, LeaseGrantV1, LeaseKey, LifetimeTotalsV1, TransferV1,
};
use nethical_ledger::ledger::{Ledger, reconcile_leases, reconcile_slots};
use nethical_ledger::outcome::OutcomeV1;
use nethical_ledger::quota::LimitSubject;
use nethical_protocol::action::ActionKind;
use nethical_protocol::control::{ControlUpdate, KeyPart, LimitKind, LimitUpdate, Placement};
use nethical_protocol::ids::{GroupId, KeyedId, Slot};
use nethical_protocol::limits::SLOTS;
use nethical_protocol::tables::Table;

use crate::bench::{Bench, SECOND_NS, actor, id, limit, request, subject};
use crate::handoff::sibling;
use crate::shared_limits::ready;
use crate::transfer::{stage, step};

const CAP: u64 = 64;
const CHILDREN: usize = 2;
const FIRST_CHILD: u32 = 10;
const HOUR_NS: u64 = 3_600 * SECOND_NS;
const LIFETIME_CAP: LimitKind = LimitKind::Lifetime { cap: CAP };
const DAILY_BUDGET: LimitKind = LimitKind::Budget { cap: CAP, window_s: 86_400 };

/// A command for the parent or a child that has been sent. It may be applied any number of times.
#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "a test sends few messages")]
enum Message {
    Request(LeaseDemandV1),
    Merge(usize, Vec<(LeaseKey, LifetimeTotalsV1)>),
    ToChild(usize, HeaderV1),
}

struct Cluster {
    parent: Bench,
    children: Vec<Bench>,
    handoffs: u64,
}

impl Cluster {
    fn new(kind: LimitKind) -> Self {
        let limits = [LimitUpdate { key: vec![KeyPart::User], ..limit(1, "requests", kind) }];
        let children = (FIRST_CHILD..).take(CHILDREN).map(|group| ready(group, Placement::Spread, &limits)).collect();
        let mut cluster = Self { parent: ready(2, Placement::Spread, &limits), children, handoffs: 0 };
        cluster.wait(24 * HOUR_NS - cluster.parent.now_ns % (24 * HOUR_NS));
        cluster
    }

    fn wait(&mut self, duration_ns: u64) {
        let now_ns = self.parent.now_ns + duration_ns;
        for bench in self.children.iter_mut().chain([&mut self.parent]) {
            bench.now_ns = now_ns;
            bench.apply(HeaderV1::Tick);
        }
    }

    fn action(&self, child: usize, user: &str) -> DecideV1 {
        DecideV1 { user: id(user), has_requested_lease: true, ..self.children[child].decision("a") }
    }

    /// Proposes an action that costs 1. Returns whether it is allowed, or the request for its lease.
    fn propose(&mut self, child: usize, user: &str) -> Result<bool, Box<LeaseDemandV1>> {
        let action = self.action(child, user);
        match self.children[child].apply(HeaderV1::Decide(action)).outcome {
            OutcomeV1::Decided(decided) => Ok(decided.verdict.is_allowed()),
            OutcomeV1::LeaseShort(requests) => Err(Box::new(requests[0])),
            other => panic!("{other:?}"),
        }
    }

    /// Applies a message, and returns the response that the receiver sends.
    fn deliver(&mut self, message: Message) -> Option<Message> {
        match message {
            Message::Request(demand) => {
                let outcome = self.parent.apply(HeaderV1::GrantLease(demand)).outcome;
                let OutcomeV1::LeaseGranted { lifetime_ns, granted, used, closed, .. } = outcome else { return None };
                let reported = demand.counters.spent;
                let grant = LeaseGrantV1 {
                    lease: demand.lease,
                    lifetime_ns,
                    granted,
                    used,
                    reported,
                    closed,
                    ..LeaseGrantV1::default()
                };
                Some(Message::ToChild((demand.child - FIRST_CHILD) as usize, HeaderV1::AcceptLease(grant)))
            }
            Message::Merge(child, closed) => {
                let step = CloseStepV1::Merge { child: FIRST_CHILD + child as u32, closed };
                let OutcomeV1::LeasesClosed(merged) = self.parent.apply(HeaderV1::CloseLeases(step)).outcome else {
                    panic!("every step has a result");
                };
                let lifetimes = merged.iter().map(|(lease, totals)| (*lease, totals.start_ns)).collect();
                Some(Message::ToChild(child, HeaderV1::CloseLeases(CloseStepV1::Forget(lifetimes))))
            }
            Message::ToChild(child, header) => match self.children[child].apply(header).outcome {
                OutcomeV1::LeasesClosed(closed) if !closed.is_empty() => Some(Message::Merge(child, closed)),
                _ => None,
            },
        }
    }

    fn exchange(&mut self, first: Message) {
        let mut next = Some(first);
        while let Some(message) = next {
            next = self.deliver(message);
        }
    }

    fn close_message(&self, child: usize) -> Message {
        let idle = self.children[child].ledger.idle_leases(0);
        Message::ToChild(child, HeaderV1::CloseLeases(CloseStepV1::Close(idle)))
    }

    /// Returns the command with which a recall closes whatever the parent has granted to a child.
    fn recall_message(&self, child: usize, lease: LeaseKey) -> Option<Message> {
        let start_ns = self.parent.ledger.granted_lifetime(&lease, FIRST_CHILD + child as u32)?.start_ns;
        Some(Message::ToChild(child, HeaderV1::CloseLeases(CloseStepV1::Close(vec![(lease, start_ns)]))))
    }

    fn lease(&self, user: &str) -> LeaseKey {
        let subject = LimitSubject { user: id(user), ..subject("a") };
        self.parent.ledger.usage(&subject, 0)[0].lease.expect("the limit is shared")
    }

    /// Runs the leaders' background work until every lease has been idle for a long time.
    fn close_idle_leases(&mut self) {
        for _ in 0..3 {
            self.wait(300 * SECOND_NS);
            for child in 0..CHILDREN {
                let reports: Vec<_> = self.children[child].ledger.due_leases(0).collect();
                for report in reports {
                    self.exchange(Message::Request(report));
                }
                self.exchange(self.close_message(child));
            }
            for (lease, child) in self.parent.ledger.lost_grants(0) {
                self.exchange(self.recall_message((child - FIRST_CHILD) as usize, lease).expect("it is open"));
            }
        }
    }

    /// Sends up to `count` actions of a user, and returns how many are allowed. Before it gives up, it
    /// recalls the units of the other child.
    fn spend(&mut self, child: usize, user: &str, count: u64) -> u64 {
        let mut allowed = 0;
        let mut requests_in_a_row = 0;
        while allowed < count && requests_in_a_row < 4 {
            let Err(demand) = self.propose(child, user) else {
                allowed += 1;
                requests_in_a_row = 0;
                continue;
            };
            requests_in_a_row += 1;
            if requests_in_a_row > 1 {
                self.recall(1 - child, demand.lease);
            }
            self.exchange(Message::Request(*demand));
        }
        allowed
    }

    /// Recalls the unused units of a child, as the leaders do.
    fn recall(&mut self, child: usize, lease: LeaseKey) {
        let granted = self.parent.ledger.granted_lifetime(&lease, FIRST_CHILD + child as u32);
        let bench = &mut self.children[child];
        bench.apply(HeaderV1::ReturnLease(lease));
        let counters = bench.ledger.lease_share(&lease).counters;
        if let Some(lifetime) = granted.filter(|lifetime| lifetime.is_missing_from(&counters)) {
            bench.apply(HeaderV1::CloseLeases(CloseStepV1::Close(vec![(lease, lifetime.start_ns)])));
        }
        let report = bench.ledger.report_request(lease, false);
        self.deliver(Message::Request(report));
    }

    /// Credits one unit, as the leader does. Returns `true` if the credit is accepted.
    fn credit(&mut self, child: usize, user: &str) -> bool {
        let bench = &self.children[child];
        let charge = ChargeV1 {
            request: request("", "", bench.now_ns / 1_000_000),
            actor: actor("t", "a"),
            session: KeyedId::NONE,
            cohort: KeyedId::NONE,
            tool: KeyedId::NONE,
            tool_aliases: Vec::new(),
            patterns_rev: bench.ledger.control_revision(),
            region: KeyedId::NONE,
            user: id(user),
            named_user: KeyedId::NONE,
            kind: ActionKind::ModelCall,
            amounts: vec![(id("requests"), -1)],
            is_adjustment: true,
            is_estimated: false,
            corrects: None,
            effective_ns: None,
            body_commitment: [0; 32],
            encryption: None,
        };
        for report in bench.ledger.credit_requests(&charge, 0) {
            self.exchange(Message::Request(report));
        }
        let outcome = self.children[child].apply(HeaderV1::Charge(Box::new(charge.clone()))).outcome;
        for _ in 0..2 {
            for report in self.children[child].ledger.debt_requests(&charge, 0) {
                self.exchange(Message::Request(report));
            }
        }
        matches!(outcome, OutcomeV1::Charged(_))
    }

    /// Moves all slots of the parent to a new partition, and returns the former parent.
    fn replace_parent(&mut self) -> Bench {
        self.handoffs += 1;
        let id = self.handoffs;
        let mut receiver = sibling(&self.parent);
        let release = TransferV1::Release {
            id,
            slots: (0..SLOTS).map(Slot).collect(),
            since_rev: receiver.ledger.control_revision(),
        };
        assert!(step(&mut receiver, TransferV1::Expect(id)) && step(&mut self.parent, release));
        stage(&mut receiver, &self.parent.ledger.ownership().released.as_ref().expect("released").frozen_state);
        receiver.now_ns += 1;
        assert!(step(&mut receiver, TransferV1::Adopt));
        std::mem::replace(&mut self.parent, receiver)
    }

    fn restore(&mut self) {
        let mut ledgers = BTreeMap::from([(GroupId(2), &mut self.parent.ledger)]);
        for (group, child) in (FIRST_CHILD..).zip(&mut self.children) {
            ledgers.insert(GroupId(group), &mut child.ledger);
        }
        reconcile_leases(&mut ledgers, |_| Some(GroupId(2)));
    }

    /// Returns the total that `limit usage` reports.
    fn usage(&self, user: &str) -> u64 {
        let lease = self.lease(user);
        let reports = (FIRST_CHILD..).zip(&self.children);
        let reports: Vec<_> =
            reports.map(|(group, child)| (group, child.ledger.lease_share(&lease).counters)).collect();
        self.parent.ledger.total_usage(&lease, &reports, 0).expect("the limit is known").used
    }

    fn open_leases(&self) -> u64 {
        let benches = self.children.iter().chain([&self.parent]);
        benches.map(|bench| bench.ledger.table_usage(Table::Leases, |_| None).used).sum()
    }
}

#[test]
fn idle_users_keep_their_spending_without_any_lease() {
    for kind in [LIFETIME_CAP, DAILY_BUDGET] {
        let mut cluster = Cluster::new(kind);
        for user in 0..100 {
            assert_eq!(cluster.spend(0, &user.to_string(), 3), 3);
        }
        cluster.close_idle_leases();
        assert_eq!(cluster.open_leases(), 0);

        let listed = cluster.parent.ledger.counters(|_| true, 0);
        assert_eq!(listed.iter(|_, _| true).map(|counter| counter.used).collect::<Vec<_>>(), [3; 100]);
        assert_eq!(cluster.spend(1, "7", u64::MAX), CAP - 3);
    }
}

#[test]
fn a_first_lease_is_requested_before_the_action_and_covers_a_conversation() {
    let mut cluster = Cluster::new(LIFETIME_CAP);
    let requests = |cluster: &Cluster| cluster.children[0].ledger.first_lease_requests(&cluster.action(0, "u"), 0);
    cluster.exchange(Message::Request(requests(&cluster)[0]));
    assert_eq!(requests(&cluster), []);
    assert_eq!([(); 4].map(|()| cluster.propose(0, "u").ok()), [Some(true); 4]);
}

#[test]
fn a_lost_grant_does_not_strand_its_units() {
    let mut cluster = Cluster::new(LIFETIME_CAP);
    let demand = cluster.propose(0, "u").expect_err("there is no lease");
    let late_grant = cluster.deliver(Message::Request(*demand)).expect("it is granted");
    cluster.close_idle_leases();
    assert_eq!(cluster.open_leases(), 0);
    assert_eq!(cluster.spend(1, "u", u64::MAX), CAP);

    cluster.deliver(late_grant);
    assert_eq!(cluster.spend(0, "u", 1), 0);
}

#[test]
fn spending_under_a_closed_lease_can_be_credited_through_any_partition() {
    let mut cluster = Cluster::new(DAILY_BUDGET);
    cluster.spend(0, "u", 2);
    cluster.close_idle_leases();
    assert_eq!([0, 1, 1].map(|child| cluster.credit(child, "u")), [true, true, false]);
    assert_eq!(cluster.spend(0, "u", u64::MAX), CAP);
}

#[test]
fn a_window_is_not_granted_again_after_its_counter_has_been_replaced() {
    let mut cluster = Cluster::new(DAILY_BUDGET);
    cluster.spend(0, "u", 10);
    cluster.close_idle_leases();

    // The second child's clock stays in the first day.
    let behind_ns = cluster.children[1].now_ns;
    let behind = cluster.children[1].ledger.clone();
    cluster.wait(24 * HOUR_NS);
    assert_eq!(cluster.spend(0, "u", 1), 1);
    cluster.close_idle_leases();
    cluster.children[1] = Bench { ledger: behind, now_ns: behind_ns };
    assert_eq!(cluster.spend(1, "u", u64::MAX), 0);
    assert_eq!(cluster.spend(0, "u", u64::MAX), CAP - 1);
}

#[test]
fn only_the_new_owner_of_a_slot_grants_its_limits() {
    for kind in [LIFETIME_CAP, DAILY_BUDGET, LimitKind::Rolling { cap: CAP, window_s: 3_600 }] {
        let mut cluster = Cluster::new(kind);
        assert_eq!(cluster.spend(0, "u", 10), 10);
        let mut former = cluster.replace_parent();
        let demand = cluster.propose(1, "u").expect_err("there is no lease");
        assert_eq!(former.apply(HeaderV1::GrantLease(*demand)).outcome, OutcomeV1::SlotElsewhere);
        assert_eq!(cluster.spend(1, "u", u64::MAX), CAP - 10, "{kind:?}");
    }
}

#[test]
fn a_session_limit_needs_no_lease_and_counts_each_agent_separately() {
    let limits = [LimitUpdate { key: vec![KeyPart::Session], ..limit(1, "requests", LimitKind::Lifetime { cap: 1 }) }];
    let mut bench = ready(2, Placement::Spread, &limits);
    let allowed = ["a", "a", "b"].map(|agent| {
        let action = DecideV1 { session: id("chat"), ..bench.decision(agent) };
        bench.decide(action).verdict.is_allowed()
    });
    assert_eq!(allowed, [true, false, true]);
}

#[test]
fn a_limit_that_is_removed_leaves_no_counters() {
    let mut cluster = Cluster::new(LIFETIME_CAP);
    cluster.spend(0, "u", 1);
    cluster.close_idle_leases();
    let number = cluster.lease("u").limit;
    cluster.parent.apply_update(ControlUpdate::LimitRemoved(number));
    cluster.parent.decide(cluster.parent.decision("a"));
    assert_eq!(cluster.parent.ledger.table_usage(Table::Counters, |_| None).used, 0);
}

#[test]
fn a_limit_that_is_removed_leaves_no_leases() {
    let mut cluster = Cluster::new(LIFETIME_CAP);
    for user in 0..20 {
        cluster.spend(0, &user.to_string(), 1);
    }
    let number = cluster.lease("u").limit;
    for bench in [&mut cluster.parent, &mut cluster.children[0]] {
        bench.apply_update(ControlUpdate::LimitRemoved(number));
    }
    assert_eq!(cluster.open_leases(), 0);
}

#[test]
fn a_rewind_during_a_handoff_keeps_the_spending_of_open_leases() {
    let mut cluster = Cluster::new(LIFETIME_CAP);
    cluster.spend(0, "u", 10);
    let right_ns = cluster.parent.now_ns + 100 * SECOND_NS;
    // Only the other user's lease is idle, so the parent has merged a newer lifetime than that of "u".
    cluster.wait(SECOND_NS);
    cluster.spend(1, "other", 1);
    cluster.wait(300 * SECOND_NS);
    cluster.exchange(cluster.close_message(1));

    let slots = (0..SLOTS).map(Slot).collect();
    let since_rev = cluster.parent.ledger.control_revision();
    assert!(step(&mut cluster.parent, TransferV1::Release { id: 1, slots, since_rev }));
    cluster.parent.ledger.rewind(right_ns);
    let mut ledgers = BTreeMap::from([(GroupId(2), &mut cluster.parent.ledger)]);
    reconcile_slots(&mut ledgers, &mut vec![GroupId(2); usize::from(SLOTS)], 1);
    cluster.restore();
    assert_eq!(cluster.usage("u"), 10);
}

#[test]
fn a_recall_frees_a_lost_grant_that_added_to_a_lease() {
    let mut cluster = Cluster::new(LIFETIME_CAP);
    let mut spent = cluster.spend(0, "u", 55);
    let demand = loop {
        match cluster.propose(0, "u") {
            Ok(_) => spent += 1,
            Err(demand) => break demand,
        }
    };
    cluster.deliver(Message::Request(*demand));
    cluster.close_idle_leases();
    assert_eq!(cluster.spend(1, "u", u64::MAX), CAP - spent);
}

proptest! {
    /// After any sequence of events, with messages lost, repeated and reordered, the reported usage is
    /// exact, and exactly the rest of the budget can be spent.
    #[test]
    fn a_budget_is_exact_in_any_message_order(
        kind in prop::sample::select(vec![LIFETIME_CAP, DAILY_BUDGET]),
        events in prop::collection::vec((0..20u8, 0..CHILDREN, any::<prop::sample::Index>()), 0..150),
        is_restored: bool,
    ) {
        let mut cluster = Cluster::new(kind);
        let lease = cluster.lease("u");
        let mut sent: Vec<Message> = Vec::new();
        let mut spent = 0;
        for (event, child, index) in events {
            let mut next = None;
            match event {
                0..=4 => match cluster.propose(child, "u") {
                    Ok(is_allowed) => spent += u64::from(is_allowed),
                    Err(demand) => next = Some(Message::Request(*demand)),
                },
                5..=9 if !sent.is_empty() => next = cluster.deliver(sent[sent.len() - 1].clone()),
                10..=12 if !sent.is_empty() => next = cluster.deliver(index.get(&sent).clone()),
                13 => cluster.wait(*index.get(&[1, 4, 200]) * SECOND_NS),
                14 => next = cluster.deliver(cluster.close_message(child)),
                15 => {
                    cluster.wait(4 * SECOND_NS);
                    next = cluster.recall_message(child, lease);
                }
                16 => spent += cluster.spend(child, "u", 9),
                17 => spent -= u64::from(cluster.credit(child, "u")),
                18 if index.index(8) == 0 => drop(cluster.replace_parent()),
                _ => {
                    let ledger = &mut cluster.children[child].ledger;
                    let restarted = Ledger::from_bytes(&ledger.to_bytes().expect("small")).expect("our own snapshot");
                    prop_assert_eq!(restarted.digest(), ledger.digest());
                    *ledger = restarted;
                }
            }
            sent.extend(next);
            prop_assert!(spent <= CAP);
            prop_assert_eq!(cluster.usage("u"), spent);
        }

        cluster.close_idle_leases();
        if is_restored {
            cluster.restore();
            prop_assert_eq!(cluster.open_leases(), 0);
            // The parent counts the units that it granted to waiting actions, which may never have run.
            prop_assert!(cluster.usage("u") >= spent);
            spent = cluster.usage("u").min(CAP);
        }
        prop_assert_eq!(cluster.spend(0, "u", u64::MAX), CAP - spent);
    }
}
