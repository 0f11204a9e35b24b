//! Tests that a tail delivers every entry exactly once and in order, reports unresponsive
//! partitions, sends heartbeats, and ends when the node shuts down.

use std::sync::Arc;

use tokio::sync::watch;

use nethical_protocol::api::LostRecords;

use super::*;
use crate::server::admission::connections::ConnectionTable;
use crate::server::admission::fair_share::FairShare;
use crate::server::scripted::Scripted;

/// Creates a tail with a very short polling interval. Also returns the sender that signals node
/// shutdown.
async fn follow(script: &Arc<Scripted>, query: EntryQuery, heartbeat: Duration) -> (TailFollower, watch::Sender<bool>) {
    let (stop, stopping) = watch::channel(false);
    let permit = FairShare::new(1).try_acquire(&"x".into(), 1).expect("a permit");
    let connection = ConnectionTable::new("test", 1).try_acquire([127, 0, 0, 1].into()).expect("a free slot");
    let intervals = Intervals { poll: Duration::from_millis(1), heartbeat };
    let follow = TailFollower::begin(
        script.as_caller("developer"),
        query,
        "r".into(),
        intervals,
        Scope::new([1; 32]),
        stopping,
        (permit, connection.mark_busy()),
    )
    .await
    .expect("it begins");
    (follow, stop)
}

fn tail_query(cursor: Option<&str>, limit: usize) -> EntryQuery {
    let cursor = cursor.map(str::to_owned);
    EntryQuery { from_end: cursor.is_none(), cursor, limit: Some(limit), cursors: true, ..EntryQuery::default() }
}

const NEVER: Duration = Duration::from_secs(3_600);

async fn entry_id(follow: &mut TailFollower) -> (String, u64) {
    match follow.next().await {
        Some(Event::Entry { id, entry }) => (id, entry.decision_id.leaf_index),
        other => panic!("an entry was expected: {other:?}"),
    }
}

#[tokio::test]
async fn every_entry_is_delivered_once_across_pages_with_its_resume_cursor() {
    let script = Scripted::with_decisions(vec![]);
    script.append(7);
    let (mut follow, _keep) = follow(&script, tail_query(Some("c2"), 3), NEVER).await;
    for at in 2..7 {
        assert_eq!(entry_id(&mut follow).await, (format!("c{}", at + 1), at));
    }
    script.append(2);
    for at in 7..9 {
        assert_eq!(entry_id(&mut follow).await, (format!("c{}", at + 1), at));
    }
}

#[tokio::test]
async fn a_new_tail_sends_its_starting_cursor_before_any_entry() {
    let script = Scripted::with_decisions(vec![]);
    script.append(5);
    let (mut follow, _keep) = follow(&script, tail_query(None, 3), NEVER).await;
    script.append(1);
    assert_eq!(follow.next().await, Some(Event::Heartbeat { id: "c5".into() }));
    assert_eq!(entry_id(&mut follow).await, ("c6".to_owned(), 5));
}

#[tokio::test]
async fn discarded_records_are_reported_before_the_cursor_moves() {
    let script = Scripted::with_decisions(vec![]);
    script.append(5);
    let (mut follow, _keep) = follow(&script, tail_query(Some("c8"), 3), NEVER).await;
    assert_eq!(follow.next().await, Some(Event::Discarded(vec![LostRecords { partition: 2, first: 5, last: 7 }])));
    assert_eq!(follow.next().await, Some(Event::Heartbeat { id: "c5".into() }));
}

#[tokio::test]
async fn unresponsive_partitions_are_reported_only_when_the_set_changes() {
    let script = Scripted::with_decisions(vec![]);
    script.append(1);
    script.set_unreachable(vec![3]);
    let (mut follow, _keep) = follow(&script, tail_query(Some("c0"), 3), NEVER).await;
    assert_eq!(entry_id(&mut follow).await.1, 0);
    assert_eq!(follow.next().await, Some(Event::Incomplete { id: "c1".into(), groups: vec![3], remote_homes: vec![] }));
    script.append(1);
    assert_eq!(entry_id(&mut follow).await.1, 1);
    script.set_unreachable(vec![]);
    assert_eq!(follow.next().await, Some(Event::Incomplete { id: "c2".into(), groups: vec![], remote_homes: vec![] }));
}

#[tokio::test]
async fn an_idle_tail_sends_heartbeats_with_the_cursor() {
    let script = Scripted::with_decisions(vec![]);
    let (mut follow, _keep) = follow(&script, tail_query(Some("c0"), 3), Duration::from_millis(1)).await;
    for _ in 0..3 {
        assert_eq!(follow.next().await, Some(Event::Heartbeat { id: "c0".into() }));
    }
}

#[tokio::test]
async fn a_client_that_stalls_at_a_heartbeat_does_not_hold_the_store_lock() {
    let script = Scripted::with_decisions(vec![]);
    let (mut follow, _keep) = follow(&script, tail_query(Some("c0"), 3), Duration::from_millis(5)).await;
    let held = script.store_lock.lock().await;
    let queries = script.calls().len();
    while script.calls().len() == queries {
        assert_eq!(follow.next().await, Some(Event::Heartbeat { id: "c0".into() }));
    }
    drop(held);
    let other_reader = tokio::time::timeout(Duration::from_secs(10), script.store_lock.lock()).await;
    assert!(other_reader.is_ok(), "the tail's query has the lock, and is not polled");
}

#[tokio::test]
async fn a_query_cancelled_by_shutdown_is_reported_as_an_error() {
    let script = Scripted::with_decisions(vec![]);
    let (mut follow, _keep) = follow(&script, tail_query(Some("c0"), 3), NEVER).await;
    assert_eq!(follow.next().await, Some(Event::Heartbeat { id: "c0".into() }));
    follow.scope.kill();
    assert!(matches!(follow.next().await, Some(Event::Problem(problem)) if problem.code == Code::NotReady));
    assert_eq!(follow.next().await, None);
}

#[tokio::test]
async fn a_tail_ends_after_an_error_and_on_shutdown_even_with_unsent_events() {
    let script = Scripted::with_decisions(vec![]);
    script.append(4);
    let (mut first, _keep) = follow(&script, tail_query(Some("c3"), 3), NEVER).await;
    let (mut second, stop) = follow(&script, tail_query(Some("c0"), 3), NEVER).await;
    assert_eq!(entry_id(&mut first).await.1, 3);
    script.refuse(Problem::new(Code::UnknownTenant, "gone"));
    assert!(matches!(
        first.next().await,
        Some(Event::Problem(problem)) if problem.code == Code::UnknownTenant && problem.request_id == "r"
    ));
    assert_eq!(first.next().await, None);
    assert_eq!(entry_id(&mut second).await.1, 0);
    stop.send_replace(true);
    assert_eq!(second.next().await, None);
}

#[tokio::test]
async fn a_page_without_cursors_ends_the_tail_without_partial_delivery() {
    let script = Scripted::with_decisions(vec![]);
    script.append(2);
    let query = EntryQuery { cursors: false, ..tail_query(Some("c0"), 3) };
    let (mut follow, _keep) = follow(&script, query, NEVER).await;
    assert!(matches!(follow.next().await, Some(Event::Problem(problem)) if problem.code == Code::Internal));
    assert_eq!(follow.next().await, None);
}
