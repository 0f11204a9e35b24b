//! Fuzzes the decoding of frames and of the client, Raft and peer messages that they contain.

use std::sync::LazyLock;

use bytes::Bytes;

use nethical_cluster::governance::{agents, approvals, auth, bans, erasure, holds, quota};
use nethical_cluster::operations::{backup, cluster_keys, membership, upgrade};
use nethical_cluster::replicas::{checksums, control_sync, repair, split};
use nethical_cluster::reporting::{notifications, stats};
use nethical_cluster::runtime::message::Message;
use nethical_cluster::{audit, route, runtime};
use nethical_protocol::control::Author;
use nethical_protocol::ids::NodeId;
use nethical_protocol::limits::FRAME_BYTES_MAX;
use nethical_protocol::{frame, message};
use nethical_raft::codec::{self, AppendV1, EntryV1, LogIdV1, MembershipV1, VoteV1};

use crate::actions::tool_call;
use crate::decoder::{self, Decoder, no_checksums};
use crate::{Target, fixtures};

pub const TARGET: Target = Target {
    bytes_max: FRAME_BYTES_MAX,
    seeds: || decoder::seeds(&DECODERS),
    run: |input| decoder::run(&DECODERS, input),
};

static DECODERS: LazyLock<Vec<Decoder>> = LazyLock::new(|| BASE_DECODERS.into_iter().chain(peer_decoders()).collect());

/// Only the first decoder parses complete frames. The others parse a frame's body, which a node
/// decodes after it has verified the frame's checksum.
const BASE_DECODERS: [Decoder; 3] = [
    Decoder {
        operation: "decoding a frame",
        fix_checksums: no_checksums,
        decode: complete_frame,
        samples: frame_samples,
    },
    Decoder {
        operation: "decoding a client message",
        fix_checksums: no_checksums,
        decode: client_message,
        samples: client_samples,
    },
    Decoder {
        operation: "decoding a Raft message",
        fix_checksums: no_checksums,
        decode: raft_message,
        samples: raft_samples,
    },
];

/// Tries to decode the bytes as each of the listed types, and re-encodes every decoded value.
/// Evaluates to `true` if any type decodes successfully.
macro_rules! decode_as {
    ($bytes:ident: $($message:ty),* $(,)?) => {
        [$(<$message>::from_bytes($bytes).map(|message| std::hint::black_box(message.to_bytes())).is_ok()),*]
            .contains(&true)
    };
}

fn complete_frame(bytes: &[u8]) -> bool {
    let encoded = frame::encode(message::KIND_DECIDE, 1, bytes);
    assert_eq!(frame::decode(&encoded).map(|(_, body, _)| body), Ok(bytes));
    frame::decode(bytes).is_ok()
}

fn frame_samples() -> Vec<Vec<u8>> {
    vec![frame::encode(message::KIND_DECIDE, 1, b"body")]
}

fn client_message(bytes: &[u8]) -> bool {
    let is_decide = message::DecideV1::from_bytes(bytes)
        .is_ok_and(|decide| decide.actions.iter().all(|action| action.check_bounds().is_ok()));
    let is_other = decode_as!(bytes:
        message::DecidedV1,
        message::IdentifiedV1,
        message::IdentifyV1,
        message::ProblemV1,
        message::SettleV1,
        message::SettledV1,
    );
    is_decide || is_other
}

fn client_samples() -> Vec<Vec<u8>> {
    let actions = vec![tool_call("refund", r#"{"amount":5}"#.into()); 2];
    vec![
        message::DecideV1 { deadline_ms: 9, actions }.to_bytes(),
        message::IdentifyV1 { key: "a key that is not inline".into() }.to_bytes(),
    ]
}

fn raft_message(bytes: &[u8]) -> bool {
    let is_append = codec::decode_append(&Bytes::copy_from_slice(bytes)).is_ok();
    let is_other = decode_as!(bytes:
        codec::AppendResponseV1,
        codec::ChunkResponseV1,
        codec::ChunkV1,
        codec::TransferV1,
        codec::VoteRequestV1,
        codec::VoteResponseV1,
    );
    is_append || is_other
}

fn raft_samples() -> Vec<Vec<u8>> {
    let membership = MembershipV1 { voters: vec![vec![1]], replica_nodes: vec![(1, NodeId(1))] };
    let entries = vec![
        EntryV1 { id: LogIdV1 { term: 1, index: 2 }, kind: 1, data: Bytes::from_static(b"payload") },
        EntryV1 { id: LogIdV1 { term: 1, index: 3 }, kind: 2, data: membership.to_bytes() },
    ];
    let vote = VoteV1 { term: 1, voted_for: 1, committed: true };
    let prev = Some(LogIdV1 { term: 1, index: 1 });
    vec![AppendV1 { group: 2, target: 1, vote, prev, entries, commit: prev }.to_bytes().to_vec()]
}

/// Creates one decoder for each listed type. A node decodes a message as only one type, so the cost
/// limit applies to each type separately.
macro_rules! decoder_per_type {
    ($($message:ty),* $(,)?) => {
        vec![$(Decoder {
            operation: concat!("decoding ", stringify!($message)),
            fix_checksums: no_checksums,
            decode: |bytes| decode_as!(bytes: $message),
            samples: || peer_samples().into_iter().filter(|sample| <$message>::from_bytes(sample).is_ok()).collect(),
        }),*]
    };
}

fn peer_decoders() -> Vec<Decoder> {
    decoder_per_type!(
        agents::messages::AgentRequestV1,
        agents::messages::AgentsRequestV1,
        agents::messages::CheckHomesRequestV1,
        agents::messages::NamesRequestV1,
        approvals::messages::ApprovalsRequestV1,
        approvals::messages::AuthoredApprovalsRequestV1,
        approvals::messages::AuthoredTargetsRequestV1,
        approvals::messages::ChangeTargetsRequestV1,
        approvals::messages::HookEventRequestV1,
        approvals::messages::ResolveApprovalRequestV1,
        approvals::messages::TargetsRequestV1,
        audit::key_rotation::messages::SigningKeyRequestV1,
        audit::proofs::messages::CosignRequestV1,
        audit::proofs::messages::CoverRequestV1,
        audit::proofs::messages::PublishedRequestV1,
        audit::proofs::messages::WitnessesRequestV1,
        audit::reader::messages::CommittedRequestV1,
        audit::reader::messages::DecryptBodiesRequestV1,
        audit::reader::messages::LeavesRequestV1,
        audit::reader::messages::RecordsRequestV1,
        audit::reader::messages::RevealRequestV1,
        audit::reader::messages::SearchRequestV1,
        audit::segment_writer::SegmentPartRequestV1,
        audit::segment_writer::SegmentRequestV1,
        audit::storage::messages::FsckRequestV1,
        audit::storage::messages::TiersRequestV1,
        auth::tickets::RedeemRequestV1,
        backup::messages::BackupChecksRequestV1,
        backup::messages::ProgressRequestV1,
        bans::table::BansV1,
        checksums::ChecksumRequestV1,
        checksums::CompareRequestV1,
        cluster_keys::FetchKeysRequestV1,
        cluster_keys::RotateHomeKeyRequestV1,
        cluster_keys::SyncKeysRequestV1,
        control_sync::backup_check::AwaitBackupRequestV1,
        control_sync::messages::ChangeRequestV1,
        control_sync::messages::ChangeResponseV1,
        control_sync::messages::FetchControlRequestV1,
        control_sync::messages::FetchControlResponseV1,
        control_sync::messages::PendingAcksRequestV1,
        erasure::messages::CountRecordsRequestV1,
        erasure::messages::ErasuresRequestV1,
        erasure::messages::KekRequestV1,
        holds::messages::HasActedRequestV1,
        holds::messages::HeldAgentsRequestV1,
        holds::messages::HoldAgentRequestV1,
        holds::messages::OffenderHoldRequestV1,
        membership::messages::BootstrapRequestV1,
        membership::messages::BootstrappedRequestV1,
        membership::messages::ConfirmClockRequestV1,
        membership::messages::JoinRequestV2,
        membership::messages::PeerPollRequestV1,
        membership::messages::PeerPollResponseV1,
        membership::messages::ProbeRequestV1,
        membership::messages::ReplicasRequestV1,
        membership::messages::SettingsRequestV1,
        membership::messages::TopologyRequestV1,
        notifications::messages::CursorsRequestV1,
        notifications::messages::NoticeRequestV1,
        quota::charge::ChargeRequestV1,
        quota::messages::CountersRequestV1,
        quota::messages::LeaseRequestV1,
        quota::messages::LeaseTotalsRequestV1,
        quota::messages::RecallRequestV1,
        quota::messages::MergeLeasesRequestV1,
        quota::messages::SettleRequestV1,
        quota::messages::SharesRequestV1,
        quota::messages::UsageRequestV1,
        repair::EntriesRequestV1,
        repair::InventoryRequestV1,
        repair::SnapshotPartRequestV1,
        route::messages::DryRunRequestV1,
        route::messages::ForwardRequestV1,
        route::messages::ForwardResponseV1,
        runtime::bootstrap::BootstrapRecordV1,
        runtime::node_report::ReportRequestV1,
        split::messages::BackedUpRequestV1,
        split::messages::ControlStateCopyRequestV1,
        split::messages::ReleaseRequestV1,
        split::messages::ReleasedPageRequestV1,
        stats::aggregates::AggregatesRequestV1,
        stats::aggregates::HourRequestV1,
        stats::alarms::AlarmsRequestV1,
        stats::messages::RefusalsRequestV1,
        stats::privacy::bound::BoundedAggregatesRequestV1,
        upgrade::VersionRequestV1,
    )
}

fn peer_samples() -> Vec<Vec<u8>> {
    let actions = vec![tool_call("refund", r#"{"amount":5}"#.into())];
    let forward = route::messages::ForwardRequestV1 { group: 2, deadline_ms: 9, actions, trace: None };
    let change = control_sync::messages::ControlChangeV1::Command(fixtures::control_command());
    let change = control_sync::messages::ChangeRequestV1 { author: Author::cluster_wide("a"), change };
    vec![forward.to_bytes().to_vec(), change.to_bytes().to_vec()]
}
