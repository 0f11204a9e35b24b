//! Fuzzes every message decoder with mutated messages and random bytes.

use bytes::Bytes;
use proptest::prelude::*;

use nethical_protocol::message as client;
use nethical_raft::codec;

use super::samples;
use crate::audit::key_rotation::messages::SigningKeyRequestV1;
use crate::audit::proofs::messages::{CosignRequestV1, CoverRequestV1, PublishedRequestV1};
use crate::audit::reader::messages::{DecryptBodiesRequestV1, LeavesRequestV1, RecordsRequestV1, SearchRequestV1};
use crate::audit::segment_writer::{SegmentPartRequestV1, SegmentRequestV1};
use crate::audit::storage::messages::{FsckRequestV1, TiersRequestV1};
use crate::governance::agents::messages::{AgentRequestV1, AgentsRequestV1};
use crate::governance::approvals::messages::{ApprovalsRequestV1, HookEventRequestV1, ResolveApprovalRequestV1};
use crate::governance::bans::table::BansV1;
use crate::governance::erasure::messages::{ErasuresRequestV1, KekRequestV1};
use crate::governance::holds::messages::{HasActedRequestV1, HeldAgentsRequestV1, HoldAgentRequestV1};
use crate::governance::quota::messages::{
    LeaseRequestV1, LeaseTotalsRequestV1, RecallRequestV1, SettleRequestV1, SharesRequestV1, UsageRequestV1,
};
use crate::operations::membership::messages::{
    JoinRequestV2, PeerPollRequestV1, PeerPollResponseV1, ReplicasRequestV1,
};
use crate::replicas::control_sync::messages::{
    ChangeRequestV1, ChangeResponseV1, FetchControlRequestV1, FetchControlResponseV1,
};
use crate::reporting::stats::alarms::AlarmsRequestV1;
use crate::reporting::stats::messages::RefusalsRequestV1;
use crate::reporting::stats::privacy::bound::BoundedAggregatesRequestV1;
use crate::route::messages::{DryRunRequestV1, ForwardRequestV1, ForwardResponseV1};
use crate::runtime::bootstrap::BootstrapRecordV1;
use crate::runtime::message::Message;
use crate::runtime::node_report::ReportRequestV1;

/// Tries to decode the bytes as each of the given types. Any value that decodes must also encode
/// again.
macro_rules! decode_as {
    ($bytes:ident: $($kind:ty),* $(,)?) => {
        $(if let Ok(read) = <$kind>::from_bytes($bytes) { drop(read.to_bytes()); })*
    };
}

fn decode_as_every_type(bytes: &[u8]) {
    decode_as!(bytes:
        ForwardRequestV1, ForwardResponseV1, FetchControlRequestV1, FetchControlResponseV1, ChangeRequestV1,
        ChangeResponseV1, PeerPollRequestV1, PeerPollResponseV1, JoinRequestV2, LeavesRequestV1, RecordsRequestV1,
        HoldAgentRequestV1, HasActedRequestV1, HeldAgentsRequestV1, SettleRequestV1, ResolveApprovalRequestV1,
        ApprovalsRequestV1, HookEventRequestV1, LeaseRequestV1, RecallRequestV1, UsageRequestV1, SharesRequestV1,
        LeaseTotalsRequestV1, AgentRequestV1, AgentsRequestV1, BoundedAggregatesRequestV1,
        ReportRequestV1, AlarmsRequestV1, FsckRequestV1, TiersRequestV1, ErasuresRequestV1,
        crate::governance::approvals::messages::TargetsRequestV1,
        crate::governance::approvals::messages::ChangeTargetsRequestV1,
        crate::governance::approvals::messages::AuthoredApprovalsRequestV1,
        crate::governance::approvals::messages::AuthoredTargetsRequestV1,
        crate::governance::erasure::messages::CountRecordsRequestV1,
        crate::governance::quota::messages::MergeLeasesRequestV1,
        crate::governance::quota::charge::ChargeRequestV1, crate::audit::reader::messages::CommittedRequestV1,
        crate::runtime::relay::RelayRequestV1, crate::runtime::relay::RelayedRequestV1,
        crate::runtime::relay::RelayResponseV1,
        crate::operations::membership::messages::DiscoveryRequestV1,
        crate::operations::membership::messages::DiscoveryResponseV1,
        crate::operations::membership::messages::ProbeRequestV1,
        crate::operations::membership::messages::ProbeResponseV1, SearchRequestV1, PublishedRequestV1, CoverRequestV1,
        CosignRequestV1, DecryptBodiesRequestV1, KekRequestV1, SigningKeyRequestV1, ReplicasRequestV1, SegmentRequestV1,
        SegmentPartRequestV1, DryRunRequestV1, RefusalsRequestV1, BansV1, BootstrapRecordV1,
        client::DecideV1, client::DecidedV1, client::ProblemV1, client::SettleV1, client::SettledV1,
        client::IdentifyV1, client::IdentifiedV1,
    );
    let shared = Bytes::copy_from_slice(bytes);
    let _ = codec::decode_append(&shared);
    let _ = codec::VoteRequestV1::from_bytes(&shared);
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
        let samples = samples::all();
        let mut bytes = sample.get(&samples).bytes.clone();
        changes.iter().for_each(|(at, value)| *at.get_mut(&mut bytes) = *value);
        if let Some((at, value)) = word {
            let at = at.index(bytes.len() - 4);
            bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
        }
        length.iter().for_each(|length| bytes.truncate(length.index(bytes.len())));
        decode_as_every_type(&foreign.unwrap_or(bytes));
    }
}
