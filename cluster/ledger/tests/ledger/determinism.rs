//! Tests of log replay and snapshots. The ledger must have the same state at a log position
//! regardless of how it got there, and no input bytes may cause a panic.

use proptest::prelude::*;

use nethical_ledger::command::{ActionFeaturesV1, CostV1, DetectionV1, EntryV1, HeaderV1, HoldCommandV1, SettleV1};
use nethical_ledger::dedup::DedupBounds;
use nethical_ledger::ledger::{Applied, Ledger};
use nethical_ledger::outcome::OutcomeV1;
use nethical_ledger::snapshot::SnapshotError;
use nethical_protocol::control::{ControlUpdate, HoldUpdate, KeyPart, LimitKind, Overrun, Placement, TenantUpdate};
use nethical_protocol::decision::{LimitMode, Verdict};
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber};
use nethical_protocol::settings::quarantine::{HoldEffect, KeyedQuarantineRule, KeyedQuarantineWhen, QuarantineUpdate};
use nethical_protocol::settings::retention::{Age, LegalHoldUpdate, LegalScope, RetentionAges};

use crate::bench::{Bench, SECOND_NS, actor, change_targets, command, control, entry, id, limit, request, targets};

const TARGETS: [&str; 3] = ["x", "y", "x+y"];

/// The random numbers from which a command is generated. The command also depends on the ledger's
/// current state, as it does when a real leader builds one.
pub type Draws = (u8, u8, u8, u16);

pub fn any_rng() -> impl Strategy<Value = Draws> {
    (any::<u8>(), any::<u8>(), any::<u8>(), any::<u16>())
}

pub fn header_of(bench: &Bench, (what, who, how, much): Draws) -> HeaderV1 {
    let agent = ["a", "b", "c", "d"][usize::from(who % 4)];
    let from = bench.ledger.control_revision().0;
    let effect = if how % 2 == 0 { HoldEffect::Block } else { HoldEffect::Restrict };
    match what {
        0..=199 => {
            let mut decide = bench.decision(agent);
            decide.costs = vec![CostV1 { unit: id("requests"), amount: u64::from(much % 4), is_reserved: false }];
            decide.session = id(["", "s1", "s2"][usize::from(how % 3)]);
            decide.evaluation.privileged = how % 5 == 0;
            decide.evaluation.features = ActionFeaturesV1 {
                bytes: u32::from(much) * u32::from(how),
                labels: 1 << (how % 16),
                sends_outside: who % 3 == 0,
                entropy: (who % 2 == 0).then_some(how),
            };
            decide.resource = id(&how.to_string());
            if how % 4 == 0 {
                decide.evaluation.detections.push(DetectionV1 { detector: 2, severity: much % 1_001 });
            }
            if how % 3 == 0 {
                let issued_at_ms = bench.now_ns / 1_000_000 - u64::from(much);
                decide.request = request(&(much % 50).to_string(), &(how % 2).to_string(), issued_at_ms);
            }
            if how % 7 < 3 {
                decide.costs.push(CostV1 { unit: id("tokens"), amount: u64::from(much % 9), is_reserved: true });
                decide.reserve_ttl_s = u32::from(how % 5) + 1;
            }
            decide.evaluation.verdict.0 = Verdict::ALL[if how == 7 { 4 } else { usize::from(how / 64) }];
            decide.review.ttl_s = u32::from(much % 5);
            decide.review.digest = id(&(much % 3).to_string());
            decide.review.expected =
                (what % 8 == 2).then(|| bench.ledger.leaf_count().saturating_sub(u64::from(much % 8)));
            decide.review.targets = (what % 4 == 1).then(|| Box::new(targets(TARGETS[usize::from(much % 3)])));
            HeaderV1::Decide(decide)
        }
        200..=214 => {
            let command = bench.hold_command(agent, effect, u64::from(much % 8) * SECOND_NS);
            HeaderV1::PlaceHold(HoldCommandV1 { approvers: how % 3, ..command })
        }
        215..=219 => {
            // Pick one of the most recent decisions, most of which have a reservation.
            let decision = bench.ledger.leaf_count().saturating_sub(1 + u64::from(much % 12));
            let slot = actor("t", agent).slot;
            let tenant = id("t");
            let content = [how % 4; 8];
            let used = vec![(id("tokens"), u64::from(how % 12))];
            HeaderV1::SettleReservation(SettleV1 {
                slot,
                tenant,
                decision,
                content,
                is_release: how % 4 == 0,
                used,
                unreserved_cost: None,
                basis: Default::default(),
            })
        }
        220 | 221 => {
            let decision = bench.ledger.leaf_count().saturating_sub(1 + u64::from(much % 8));
            HeaderV1::DecideApproval(bench.review(decision, how % 4 > 0, agent))
        }
        222..=224 => {
            let approver = id(["ann", "ben"][usize::from(how % 2)]);
            HeaderV1::LiftHold(HoldCommandV1 { approver, ..bench.hold_command(agent, effect, 0) })
        }
        225..=249 => control(from, from + 1, vec![any_change(bench.now_ns, from, effect, who, how, much)]),
        250 | 251 => change_targets(TARGETS[usize::from(much % 3)], u64::from(how % 8)),
        _ => HeaderV1::Tick,
    }
}

fn any_change(now_ns: u64, from: u64, effect: HoldEffect, who: u8, how: u8, much: u16) -> ControlUpdate {
    let number = LimitNumber(u32::from(who % 6));
    match how % 7 {
        0 => ControlUpdate::Policy { digest: [how; 32] },
        1 if much.is_multiple_of(3) => any_retention(from, who, much),
        1 => ControlUpdate::LimitRemoved(number),
        2 => ControlUpdate::Hold(HoldUpdate {
            user: id(""),
            id: ControlRevision(from + 1),
            tenant: id("t"),
            cohort: KeyedId::NONE,
            tool: id(["", "search", "mail"][usize::from(who % 3)]),
            has_pattern: who.is_multiple_of(7),
            effect,
            session: id(["", "s1", "s2"][usize::from(who / 3 % 3)]),
            region: KeyedId::NONE,
            until_ns: now_ns + u64::from(much) * 1_000_000,
        }),
        6 => ControlUpdate::Quarantine(any_rules(how, much, effect)),
        3 => ControlUpdate::HoldLifted(ControlRevision(from.saturating_sub(u64::from(who)))),
        _ => ControlUpdate::Limit(any_update(number, how, much)),
    }
}

fn any_retention(from: u64, who: u8, much: u16) -> ControlUpdate {
    let tenant = id("t");
    let before = ControlRevision(from.saturating_sub(u64::from(who % 4)));
    let scope =
        [LegalScope::Tenant, LegalScope::Agent(id("a")), LegalScope::Person(id("p"), id("u"))][usize::from(who % 3)];
    match who / 3 % 3 {
        0 => {
            let ages = RetentionAges { routine: Age::seconds(u64::from(much)), ..RetentionAges::default() };
            ControlUpdate::TenantRetention { tenant: TenantUpdate::new(tenant, Placement::Single), ages }
        }
        1 => ControlUpdate::LegalHold(LegalHoldUpdate { tenant, scope, from_ns: u64::from(much), to_ns: 0 }),
        _ => ControlUpdate::LegalHoldLifted(before),
    }
}

fn any_rules(how: u8, much: u16, effect: HoldEffect) -> QuarantineUpdate {
    let when = [
        KeyedQuarantineWhen::Elevated { actions: much % 5 },
        KeyedQuarantineWhen::Violations { count: how % 11, severity: much, within_ns: u64::from(much) * 9_000_000 },
        KeyedQuarantineWhen::Finding { detector: 2, severity: much % 1_001 },
    ];
    let rule = |when| KeyedQuarantineRule { when, effect, ttl_ns: u64::from(much % 3) * SECOND_NS };
    let tenant = if how.is_multiple_of(2) { id("t") } else { KeyedId::NONE };
    QuarantineUpdate { tenant, rules: when.into_iter().take(usize::from(much % 4)).map(rule).collect() }
}

fn any_update(number: LimitNumber, how: u8, much: u16) -> nethical_protocol::control::LimitUpdate {
    let amount = u64::from(much % 7) + 1;
    let period_s = u64::from(how % 4) + 1;
    let kind = match much % 7 {
        6 => LimitKind::Concurrency { cap: amount },
        0 => LimitKind::Budget { cap: amount * 5, window_s: period_s },
        1 => LimitKind::Lifetime { cap: amount * 5 },
        2 => LimitKind::Rolling { cap: amount * 5, window_s: period_s },
        _ => LimitKind::Rate { amount, period_s, burst: amount * 2 },
    };
    let mut update = limit(number.0, if how.is_multiple_of(2) { "requests" } else { "tokens" }, kind);
    update.overrun = if much % 11 < 5 { Overrun::Debt } else { Overrun::Cap };
    update.mode = LimitMode::ALL[usize::from(much / 7 % 4).min(2)];
    update.key =
        [vec![KeyPart::Agent], vec![], vec![KeyPart::Agent, KeyPart::Session]][usize::from(how / 8 % 3)].clone();
    update
}

/// Applies random commands in small log entries, some of which were proposed in an earlier Raft
/// term. Returns the log, the results and the final state.
fn history(rng: &[Draws]) -> (Vec<(u64, EntryV1)>, Vec<Vec<Applied>>, Bench) {
    let mut bench = Bench::ready();
    let mut log = Vec::new();
    let mut answers = Vec::new();
    for batch in rng.chunks(3) {
        bench.now_ns += u64::from(batch[0].3) * 200_000;
        let commands = batch.iter().map(|one| command(header_of(&bench, *one))).collect();
        let term = if batch[0].1 == 0 { 8 } else { 9 };
        let entry = entry(term, bench.now_ns, commands);
        answers.push(bench.ledger.apply_entry(9, &entry));
        log.push((9, entry));
    }
    (log, answers, bench)
}

fn replay(ledger: &mut Ledger, log: &[(u64, EntryV1)]) -> Vec<Vec<Applied>> {
    log.iter().map(|(term, entry)| ledger.apply_entry(*term, entry)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    #[test]
    fn replay_and_snapshots_produce_the_same_digest_and_results(
        rng in prop::collection::vec(any_rng(), 3..400),
        cut in 0..1_000usize,
    ) {
        let (log, answers, bench) = history(&rng);
        let mut again = Bench::ready().ledger;
        prop_assert_eq!(&replay(&mut again, &log), &answers);
        prop_assert_eq!(again.digest(), bench.ledger.digest());

        let cut = cut % (log.len() + 1);
        let mut early = Bench::ready().ledger;
        replay(&mut early, &log[..cut]);
        let bytes = early.to_bytes().expect("a small ledger");
        let mut restored = Ledger::from_bytes(&bytes).expect("our own snapshot");
        prop_assert_eq!(restored.digest(), early.digest());
        prop_assert_eq!(&restored.to_bytes().expect("a small ledger"), &bytes);
        prop_assert_eq!(&replay(&mut restored, &log[cut..]), &answers[cut..]);
        prop_assert_eq!(restored.digest(), bench.ledger.digest());
        prop_assert_eq!(restored.next_due_ns(), bench.ledger.next_due_ns());
    }

    #[test]
    fn leaves_are_numbered_without_gaps(rng in prop::collection::vec(any_rng(), 3..200)) {
        let (_, answers, mut bench) = history(&rng);
        // The first three audit records are for the start of the log, the tenant and the policy.
        // Every later record must belong to either a command or an expiry.
        let mut expected = 3;
        let mut expired_items = bench.ledger.take_expired().into_iter().map(|item| item.leaf_index).peekable();
        for applied in answers.iter().flatten() {
            while applied.leaf_index.is_some() && expired_items.next_if_eq(&expected).is_some() {
                expected += 1;
            }
            prop_assert_eq!(applied.leaf_index.is_some(), applied.outcome.adds_leaf());
            if let Some(leaf_index) = applied.leaf_index {
                prop_assert_eq!(leaf_index, expected);
                expected += 1;
            }
        }
        let rest = expired_items.count() as u64;
        prop_assert_eq!(bench.ledger.leaf_count(), expected + rest);
    }

    /// The checksum is recomputed after the bytes are corrupted, so that the test exercises the
    /// validation of the contents.
    #[test]
    fn corrupt_snapshots_are_rejected_or_usable_and_never_panic(
        rng in prop::collection::vec(any_rng(), 30..60),
        corruptions in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
    ) {
        let (_, _, bench) = history(&rng);
        let mut bytes = bench.ledger.to_bytes().expect("a small ledger");
        for (at, value) in corruptions {
            let at = 24 + at.index(bytes.len() - 24);
            bytes[at] ^= value;
        }
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes[..16]), &bytes[24..]);
        bytes[16..20].copy_from_slice(&checksum.to_le_bytes());
        if let Ok(ledger) = Ledger::from_bytes(&bytes) {
            let mut corrupted = Bench { ledger, now_ns: bench.now_ns };
            for one in rng {
                let header = header_of(&corrupted, one);
                corrupted.apply(header);
            }
            corrupted.ledger.digest();
            corrupted.ledger.to_bytes().expect("a small ledger");
        }
    }
}

#[test]
fn every_bit_flip_and_truncation_of_a_snapshot_is_rejected() {
    let mut bench = Bench::ready();
    let decide = bench.decision("a");
    bench.decide(decide);
    let bytes = bench.ledger.to_bytes().expect("a small ledger");
    for bit in 0..bytes.len() * 8 {
        let mut bad = bytes.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        // A flipped bit must be detected even in the snapshot's reserved bytes. Two of them are
        // covered by the checksum, and the other four must be zero.
        assert!(Ledger::from_bytes(&bad).is_err(), "bit {bit} flipped and accepted");
    }
    for cut in 0..bytes.len() {
        assert!(Ledger::from_bytes(&bytes[..cut]).is_err(), "cut at {cut} and accepted");
    }
    for version in [1, 3] {
        let mut other = bytes.clone();
        other[4] = version;
        assert_eq!(Ledger::from_bytes(&other).err(), Some(SnapshotError::Version(u16::from(version))));
    }
}

#[test]
fn the_digest_covers_every_kind_of_state() {
    let mut bench = Bench::ready();
    let mut digests = vec![bench.ledger.digest()];
    let mut update = limit(1, "requests", LimitKind::Budget { cap: 5, window_s: 60 });
    update.key = vec![KeyPart::Agent];
    let decide = bench.decision("a");
    let mut remembered = decide.clone();
    remembered.request = request("r1", "x", bench.now_ns / 1_000_000);
    // These commands are applied after the configuration updates below, so they must contain the
    // revision number of the last update.
    let last = ControlRevision(6);
    let command = HoldCommandV1 { control_rev: last, ..bench.hold_command("b", HoldEffect::Block, SECOND_NS) };
    let mut reserving = bench.decision("c");
    reserving.costs[0].is_reserved = true;
    reserving.reserve_ttl_s = 9;
    let mut escalated = bench.decision("d");
    escalated.evaluation.verdict.0 = Verdict::Escalate;
    reserving.patterns_rev = last;
    escalated.patterns_rev = last;
    let approved = escalated.clone();
    let approve = bench.review(13, true, "ann");
    let deny = bench.review(13, false, "ann");
    let headers = [
        HeaderV1::Decide(decide),
        HeaderV1::Decide(remembered),
        control(2, 3, vec![ControlUpdate::Limit(update)]),
        control(3, 4, vec![any_retention(3, 0, 7)]),
        control(4, 5, vec![any_retention(4, 3, 7)]),
        control(5, 6, vec![any_retention(5, 8, 0)]),
        HeaderV1::PlaceHold(command.clone()),
        HeaderV1::LiftHold(command),
        HeaderV1::Decide(reserving),
        HeaderV1::SettleReservation(SettleV1::release(actor("t", "c").slot, id("t"), 11, [0; 8])),
        HeaderV1::Decide(escalated),
        HeaderV1::DecideApproval(approve),
        HeaderV1::Decide(approved),
    ];
    for header in headers {
        let applied = bench.apply(header);
        assert!(applied.leaf_index.is_some() && applied.outcome != OutcomeV1::NoEffect);
        let digest = bench.ledger.digest();
        assert!(!digests.contains(&digest));
        digests.push(digest);
    }
    assert_eq!(
        bench.apply(HeaderV1::DecideApproval(deny)).outcome,
        OutcomeV1::Conflict { leaf_index: 15, group: None }
    );
    bench.now_ns += 1;
    bench.apply(HeaderV1::Tick);
    assert!(!digests.contains(&bench.ledger.digest()), "time is state");
}

#[test]
fn the_digest_of_a_known_history_is_pinned() {
    // The size and age limits of the deduplication table are part of the ledger's state. They are
    // set explicitly, so that the state does not depend on the defaults.
    let bounds = DedupBounds { entries_max: 262_144, window_ms: 3_600_000 };
    let mut bench = Bench::ready_with(Ledger::with_bounds(2, bounds));
    for agent in ["a", "b", "a"] {
        let decide = bench.decision(agent);
        bench.decide(decide);
        bench.now_ns += SECOND_NS;
    }
    // If this digest changes, replicas that run different releases would diverge. Such a change
    // requires a new cluster version, the number that identifies how log entries are applied.
    assert_eq!(hex::encode(bench.ledger.digest()), PINNED_DIGEST);
}

const PINNED_DIGEST: &str = "67101b669e11ea69f3622b937e1c9664f190eee444b793599312580575fab336";
