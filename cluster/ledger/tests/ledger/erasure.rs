//! Tests which keys an erasure destroys.

use nethical_ledger::command::{DecideV1, HeaderV1};
use nethical_ledger::subject::{BodyEncryptionV1, KeyUseV1, RotationV1, WrappedKeyV1};
use nethical_protocol::control::ControlUpdate;
use nethical_protocol::ids::ControlRevision;

use crate::bench::{Bench, command, entry, id};

/// Returns a ledger that has a key tree.
fn with_key_tree() -> Bench {
    let mut bench = Bench::ready();
    let root = WrappedKeyV1 { kek_id: 1, bytes: std::array::from_fn(|_| 0) };
    bench.apply(HeaderV1::RotateKek(RotationV1 { kek_id: 1, root: Some(root) }));
    bench
}

fn about_maria(bench: &Bench) -> DecideV1 {
    let key = KeyUseV1 { generation: 0, tree_version: 0, new_key: None };
    let encryption = BodyEncryptionV1 { agent: key.clone(), person: Some(Box::new((id("maria"), key))) };
    DecideV1 { encryption: Some(encryption), ..bench.decision("a") }
}

#[test]
fn the_keys_of_a_rejected_command_are_destroyed_because_its_body_is_in_the_raft_log() {
    let erasures = [
        ControlUpdate::Erase { tenant: id("t"), subject: id("maria") },
        ControlUpdate::Erase { tenant: id("t"), subject: id("a") },
    ];
    for erasure in erasures {
        for (log_term, has_stale_policy) in [(1, true), (2, false)] {
            let mut bench = with_key_tree();
            let mut decide = about_maria(&bench);
            if has_stale_policy {
                decide.policy_rev = ControlRevision(0);
            }
            let proposed = entry(1, bench.now_ns, vec![command(HeaderV1::Decide(decide))]);
            assert_eq!(bench.ledger.apply_entry(log_term, &proposed)[0].leaf_index, None);

            bench.apply_update(erasure.clone());
            assert!(bench.ledger.subjects().next_puncture().is_some(), "{erasure:?} in term {log_term}");
        }
    }
}

#[test]
fn a_person_without_any_command_needs_no_key_destroyed() {
    let mut bench = with_key_tree();
    bench.decide(about_maria(&bench));
    bench.apply_update(ControlUpdate::Erase { tenant: id("t"), subject: id("ben") });
    assert!(bench.ledger.subjects().next_puncture().is_none());
}
