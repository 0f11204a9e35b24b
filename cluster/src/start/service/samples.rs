//! Sample messages for the tests of decoders, and the golden test that freezes their encodings.

use bytes::Bytes;

use nethical_protocol::action::{Action, ActionKind, Cost};
use nethical_protocol::control::{Author, HoldScope, HoldSpec, TenantSpec};
use nethical_protocol::decision::{ActionOutcome, Decision, ItemAnswer, Verdict};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId, NodeId};
use nethical_protocol::message as client;
use nethical_raft::codec::{self, LogIdV1, VoteV1};

use crate::control::state::transfer::{ControlPageV1, SnapshotCursorV1};
use crate::control::state::{ControlCommandV1, EventV1, RevisionedEventV1};
use crate::governance::bans::table::{BanV1, BansV1};
use crate::replicas::control_sync::messages::{
    ChangeRequestV1, ControlChangeV1, FetchControlRequestV1, FetchControlResponseV1,
};
use crate::route::messages::{ForwardRequestV1, ForwardResponseV1};
use crate::runtime::message::Message;
use crate::runtime::spans::TraceParentV1;

/// The samples as release 0.1 encoded them. Each line has a type's name and its bytes in hexadecimal.
const GOLDEN: &str = include_str!("../../../../tests/compatibility/0.1/messages.txt");
/// The numbers by which release 0.1 identifies kinds of messages and enum variants, one per line.
const NUMBERS: &str = include_str!("../../../../tests/compatibility/0.1/numbers.txt");

/// An encoded message.
pub(super) struct Sample {
    name: &'static str,
    pub(super) bytes: Vec<u8>,
    /// Decodes a message of the same type, and encodes it again.
    reencode: fn(&[u8]) -> Option<Vec<u8>>,
}

macro_rules! sample {
    ($type:ty, $value:expr) => {
        Sample {
            name: stringify!($type).rsplit([':', ' ']).next().expect("a name"),
            bytes: <$type>::to_bytes(&$value).to_vec(),
            reencode: |bytes| Some(<$type>::from_bytes(bytes).ok()?.to_bytes().to_vec()),
        }
    };
}

fn action() -> Action {
    Action {
        request_id: "r".into(),
        client_chosen: true,
        issued_at_ms: 1,
        tenant: "t".into(),
        agent: "a".into(),
        session: "s".into(),
        cohort: "c".into(),
        region: "eu-west-1".into(),
        kind: ActionKind::ToolCall,
        name: "wire".into(),
        resource_type: "account".into(),
        resource_id: "7".into(),
        args_json: r#"{"amount":5}"#.into(),
        context_json: "{}".into(),
        cost: vec![Cost::charged("tokens", 5)],
        explain: false,
        approval: "2.1.7".into(),
        is_critical: false,
        wants_receipt: false,
        user: String::new(),
        is_self_reported: false,
        owner: "ann".into(),
    }
}

/// Returns one action for each flag, so that the golden test notices if two flags swap places.
fn actions() -> Vec<Action> {
    vec![
        Action { explain: true, ..action() },
        Action { is_critical: true, ..action() },
        Action { wants_receipt: true, ..action() },
    ]
}

/// Returns a valid message of each type that clients or Raft use, and of some other RPCs.
pub(super) fn all() -> Vec<Sample> {
    client_samples().into_iter().chain(raft_samples()).chain(control_samples()).collect()
}

fn client_samples() -> Vec<Sample> {
    let decision: Decision = serde_json::from_str(include_str!("sample-decision.json")).expect("a decision");
    let settlement = serde_json::json!({
        "decision_id": "2.1.7", "state": "committed", "charged": { "tokens": 4 }, "quota": [], "settled_at_ns": 9,
        "replayed": false, "audit": decision.audit,
    });
    let settlement = serde_json::from_value(settlement).expect("a settlement");
    let outcome = ActionOutcome::Used(vec![("tokens".into(), 4)]);
    let settle = client::SettleV1 { deadline_ms: 9, decision: decision.decision_id, outcome };
    let problem = Problem::new(Code::NotLeader, "no");
    let answers = [Ok(decision), Err(problem.clone())].map(|result| ItemAnswer { request_id: "r".into(), result });
    let leaders = vec![(GroupId(2), "n1:9000".into())];
    let trace = Some(TraceParentV1 { trace_id: [1; 16], span_id: [2; 8] });
    vec![
        sample!(client::DecideV1, client::DecideV1 { deadline_ms: 9, actions: actions() }),
        sample!(client::DecidedV1, client::DecidedV1 { answers: answers.to_vec(), leaders }),
        sample!(client::ProblemV1, client::ProblemV1 { problem }),
        sample!(client::SettleV1, settle),
        sample!(client::SettledV1, client::SettledV1 { settlement }),
        sample!(client::IdentifyV1, client::IdentifyV1 { key: "key".into() }),
        sample!(client::IdentifiedV1, client::IdentifiedV1 { name: "ann".into() }),
        sample!(ForwardRequestV1, ForwardRequestV1 { group: 2, deadline_ms: 9, actions: vec![action()], trace }),
        sample!(ForwardResponseV1, ForwardResponseV1 { leader: Some(1), answers: answers.to_vec() }),
    ]
}

fn raft_samples() -> Vec<Sample> {
    let group = 2;
    let target = 3;
    let vote = VoteV1 { term: 4, voted_for: 5, committed: true };
    let id = |index| LogIdV1 { term: 4, index };
    let last = Some(id(7));
    let entries = vec![codec::EntryV1 { id: id(8), kind: 1, data: Bytes::from_static(b"entry") }];
    let append = codec::AppendV1 { group, target, vote, prev: last, entries, commit: Some(id(6)) };
    let membership = codec::MembershipV1 { voters: vec![vec![5]], replica_nodes: vec![(5, NodeId(1))] };
    let meta = codec::SnapshotMetaV1 { last, membership_at: Some(id(1)), membership };
    let chunk = codec::ChunkV1 { group, target, vote, meta, digest: [9; 32], total: 11, offset: 10, data: vec![1] };
    vec![
        sample!(codec::AppendV1, append),
        sample!(codec::AppendResponseV1, codec::AppendResponseV1::Conflict(id(7))),
        sample!(codec::VoteRequestV1, codec::VoteRequestV1 { group, target, vote, last, transfer_from: None }),
        sample!(codec::VoteResponseV1, codec::VoteResponseV1::Vote { vote, last, granted: true }),
        sample!(codec::TransferV1, codec::TransferV1 { group, target, from: vote, last }),
        sample!(codec::ChunkV1, chunk),
        sample!(codec::ChunkResponseV1, codec::ChunkResponseV1::Done(vote)),
    ]
}

fn control_samples() -> Vec<Sample> {
    let tenant = EventV1::Tenant { spec: TenantSpec::new("t"), wrapped_key: vec![1; 60] };
    let events = vec![RevisionedEventV1 {
        revision: ControlRevision(1),
        author: Author::cluster_wide("a1"),
        at_ns: 0,
        event: tenant,
    }];
    let hold = ControlCommandV1::PlaceHold(HoldSpec::new(HoldScope::Tenant { tenant: "t".into() }));
    let fetch =
        FetchControlRequestV1 { node: 1, cursor: SnapshotCursorV1::default(), node_revision: 2, applied: vec![(2, 3)] };
    vec![
        sample!(FetchControlRequestV1, fetch),
        sample!(
            FetchControlResponseV1,
            FetchControlResponseV1::Page(ControlPageV1 { events, ..ControlPageV1::default() })
        ),
        sample!(
            ChangeRequestV1,
            ChangeRequestV1 { author: Author::cluster_wide("a1"), change: ControlChangeV1::Command(hold) }
        ),
        sample!(BansV1, BansV1 { bans: vec![BanV1 { address: 1, number: 2, remaining_ms: 3 }] }),
    ]
}

#[test]
fn messages_from_release_0_1_decode_to_the_same_values() {
    let mut changed = String::new();
    for Sample { name, bytes, reencode } in all() {
        let current = hex::encode(bytes);
        let golden = GOLDEN.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        // The bytes themselves may differ, because a CBOR type can gain optional fields.
        let reencoded = golden.and_then(|golden| reencode(&hex::decode(golden).ok()?)).map(hex::encode);
        if reencoded.as_ref() != Some(&current) {
            changed += &format!("{name} {current}\n");
        }
    }
    assert!(changed.is_empty(), "these messages are now encoded differently:\n{changed}");
}

#[test]
fn message_kinds_and_enum_variants_keep_their_numbers() {
    let kinds = [
        ("decide", client::KIND_DECIDE),
        ("decided", client::KIND_DECIDED),
        ("problem", client::KIND_PROBLEM),
        ("settle", client::KIND_SETTLE),
        ("settled", client::KIND_SETTLED),
        ("identify", client::KIND_IDENTIFY),
        ("identified", client::KIND_IDENTIFIED),
        ("append", codec::KIND_APPEND),
        ("vote", codec::KIND_VOTE),
        ("pre-vote", codec::KIND_PRE_VOTE),
        ("transfer", codec::KIND_TRANSFER),
        ("snapshot", codec::KIND_SNAPSHOT),
    ];
    let mut current = Vec::from(kinds.map(|(name, number)| format!("message {name} {number}")));
    current.extend(Code::ALL.iter().map(|code| format!("error {} {}", code.as_str(), *code as u16)));
    current.extend(ActionKind::ALL.map(|kind| format!("action {} {}", kind.as_str(), kind as u16)));
    current.extend(Verdict::ALL.map(|verdict| format!("verdict {} {}", verdict.as_str(), verdict as u16)));

    assert!(NUMBERS.contains("\nverdict allow 0\n"));
    for line in NUMBERS.lines().filter(|line| !line.starts_with('#')) {
        assert!(current.iter().any(|number| number == line), "`{line}` has changed; add new variants at the end");
    }
}
