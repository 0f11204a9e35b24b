//! Gives every decoder of messages changed and foreign bytes. `just fuzz` runs this at length.

use bytes::Bytes;
use proptest::prelude::*;

use nethical_protocol::action::{Action, ActionKind, Cost};
use nethical_protocol::control::{HoldScope, HoldSpec, TenantSpec};
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::message as client;
use nethical_replicate::codec;

use crate::admission::bans::{BanV1, BansV1};
use crate::agents::messages::{AgentsAskV1, AskAgentV1};
use crate::approvals::messages::{ApprovalsAskV1, WordAskV1};
use crate::audit::proofs::messages::{AskCoverV1, AskPublishedV1, AskVouchV1};
use crate::audit::reader::messages::{AskLeavesV1, AskOpenV1, AskRecordsV1, SearchAskV1};
use crate::audit::rotation::messages::SeedsAskV1;
use crate::audit::sealer::{AskPartV1, AskSegmentV1};
use crate::audit::storage::messages::{AskColdV1, AskFsckV1, AskTiersV1};
use crate::control::messages::{AskChangeV1, ChangeRulesV1, FetchV1, FetchedV1, RulesChangedV1};
use crate::erasure::messages::{AskErasuresV1, RingAskV1};
use crate::holds::messages::{HeldAskV1, HoldV1, SeenAskV1};
use crate::membership::messages::{AskReplicasV1, HelloAnswerV1, HelloV1, JoinV2};
use crate::quota::messages::{LeaseQuestionV1, RecallV1, SettleAskV1, SharesAskV1, UsageAskV1, WholeAskV1};
use crate::route::messages::{ForwardV1, ForwardedV1, PeekAskV1};
use crate::rules::{EventV1, RevisedEventV1, RulesPageV1};
use crate::runtime::bootstrap::FoundingV3;
use crate::runtime::message::Message;
use crate::runtime::report::AskReportV1;
use crate::runtime::spans::TraceParentV1;
use crate::stats::alarms::AskAlarmsV1;
use crate::stats::drift::AskDriftsV1;
use crate::stats::messages::{CountAskV1, RefusalsAskV1};
use crate::stats::scores::ScoresAskV1;
use crate::stats::sla_counts::SlaAskV1;
use crate::tenants::deletion::AskAgentsLeftV1;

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
        approval: String::new(),
        is_critical: false,
        wants_receipt: false,
    }
}

/// Valid messages of different kinds.
fn samples() -> Vec<Vec<u8>> {
    let actions = vec![action(), action()];
    let answers = vec![ItemAnswer { request_id: "r".into(), result: Err(Problem::new(Code::NotLeader, "no")) }];
    let trace = Some(TraceParentV1 { trace_id: [1; 16], span_id: [2; 8] });
    let tenant = EventV1::Tenant { spec: TenantSpec::named("t"), wrapped_key: vec![1; 60] };
    let events = vec![RevisedEventV1 { revision: ControlRevision(1), by: "a1".into(), event: tenant }];
    let hold = ChangeRulesV1::PlaceHold(HoldSpec::new(HoldScope::Tenant { tenant: "t".into() }));
    let own = [
        ForwardV1 { group: 2, epoch: 1, deadline_ms: 9, actions: actions.clone(), trace }.to_bytes(),
        ForwardedV1 { leader: Some(1), answers }.to_bytes(),
        FetchV1 { node: 1, after: 2, known: 2, applied: vec![(2, 3), (4, 5)] }.to_bytes(),
        FetchedV1::Page(RulesPageV1 { events, ..RulesPageV1::default() }).to_bytes(),
        AskChangeV1 { by: "a1".into(), change: hold }.to_bytes(),
        BansV1 { bans: vec![BanV1 { address: 1, number: 2, left_ms: 3 }] }.to_bytes(),
    ];
    let of_clients = client::DecideV1 { deadline_ms: 9, actions }.to_bytes();
    own.iter().map(|bytes| bytes.to_vec()).chain([of_clients]).collect()
}

/// Reads the bytes as each of these types. What reads must be writable again.
macro_rules! read_as {
    ($bytes:ident: $($kind:ty),* $(,)?) => {
        $(if let Ok(read) = <$kind>::from_bytes($bytes) { drop(read.to_bytes()); })*
    };
}

fn read_as_everything(bytes: &[u8]) {
    read_as!(bytes:
        ForwardV1, ForwardedV1, FetchV1, FetchedV1, AskChangeV1, RulesChangedV1, HelloV1, HelloAnswerV1, JoinV2,
        AskLeavesV1, AskRecordsV1, HoldV1, SeenAskV1, HeldAskV1, SettleAskV1, WordAskV1, ApprovalsAskV1,
        LeaseQuestionV1, RecallV1, UsageAskV1, SharesAskV1, WholeAskV1, AskAgentV1, AgentsAskV1, CountAskV1,
        AskReportV1, AskAlarmsV1, AskDriftsV1, SlaAskV1, ScoresAskV1, AskFsckV1, AskTiersV1, AskErasuresV1,
        SearchAskV1, AskPublishedV1, AskCoverV1, AskVouchV1, AskOpenV1, AskColdV1, RingAskV1, SeedsAskV1,
        AskReplicasV1, AskSegmentV1, AskPartV1, PeekAskV1, RefusalsAskV1, BansV1, AskAgentsLeftV1, FoundingV3,
        client::DecideV1, client::DecidedV1, client::ProblemV1, client::SettleV1, client::SettledV1,
        client::IdentifyV1, client::IdentifiedV1, crate::admission::floods::CrowdV1,
    );
    let shared = Bytes::copy_from_slice(bytes);
    let _ = codec::decode_append(&shared);
    let _ = codec::AskVoteV1::from_bytes(&shared);
    let _ = codec::ChunkV1::from_bytes(&shared);
    let _ = nethical_protocol::frame::decode(bytes);
}

proptest! {
    #[test]
    fn no_message_makes_a_decoder_panic(
        sample in any::<prop::sample::Index>(),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        word in prop::option::of((any::<prop::sample::Index>(), any::<u32>())),
        length in prop::option::of(any::<prop::sample::Index>()),
        foreign in prop::option::weighted(0.1, prop::collection::vec(any::<u8>(), 0..300)),
    ) {
        let samples = samples();
        let mut bytes = sample.get(&samples).clone();
        changes.iter().for_each(|(at, value)| *at.get_mut(&mut bytes) = *value);
        if let Some((at, value)) = word {
            let at = at.index(bytes.len() - 4);
            bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
        }
        length.iter().for_each(|length| bytes.truncate(length.index(bytes.len())));
        read_as_everything(&foreign.unwrap_or(bytes));
    }
}
