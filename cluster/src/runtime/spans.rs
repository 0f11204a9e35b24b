//! The `tracing` spans along the path of a decision.
//!
//! ```text
//! decide                        opened by the listener, using `root`
//! └ route
//!   └ forward                   only if another node leads the partition
//!     └ forwarded               on the leader's node
//!       ├ actor                 the action is queued, evaluated and encrypted
//!       ├ propose               the command is batched, replicated and applied
//!       └ reply
//! ```
//!
//! Only sampled requests have spans: each function returns a disabled span unless it is called
//! within an enabled span from this module. If no subscriber has enabled debug spans, that check
//! costs one atomic load. Spans never contain action arguments, tenant names or agent names.

use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState};
use tracing::level_filters::LevelFilter;
use tracing::{Span, debug_span};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

use nethical_protocol::ids::{GroupId, NodeId};

use crate::runtime::message::message;

/// The `tracing` target of all decision spans. They are emitted at debug level.
pub const TARGET: &str = "nethical::spans";

message! {
    rkyv;

    /// The `traceparent` of a sampled trace (W3C Trace Context, section 3.2).
    struct TraceParentV1 {
        /// Id of the trace.
        pub trace_id: [u8; 16],
        /// Id of the parent span.
        pub span_id: [u8; 8],
    }
}

/// Makes `span` the root span on this node, as a child of `remote` if that is given. Returns a
/// disabled span if the trace is not sampled or if this node does not export traces.
pub fn root(span: Span, remote: Option<SpanContext>) -> Span {
    if let Some(remote) = remote {
        // This fails only if traces are not exported, in which case the span is not sampled anyway.
        let _ = span.set_parent(Context::new().with_remote_span_context(remote));
    }
    let is_sampled = span.context().span().span_context().is_sampled();
    if is_sampled { span } else { Span::none() }
}

/// Returns the current span if it belongs to a sampled request.
fn current() -> Option<Span> {
    if LevelFilter::current() < LevelFilter::DEBUG {
        return None;
    }
    Some(Span::current()).filter(|span| span.metadata().is_some_and(|metadata| metadata.target() == TARGET))
}

/// Returns a span that covers the routing of a batch, including all retries.
pub(crate) fn route() -> Span {
    current().map_or_else(Span::none, |parent| debug_span!(target: TARGET, parent: &parent, "route"))
}

/// Returns a span for one RPC to a partition's leader, and the trace context to send with the RPC.
pub(crate) fn forward(leader: NodeId, partition: GroupId) -> (Span, Option<TraceParentV1>) {
    let Some(parent) = current() else { return (Span::none(), None) };
    let span = debug_span!(
        target: TARGET,
        parent: &parent,
        "forward",
        otel.kind = "client",
        nethical.leader = %leader,
        nethical.partition = %partition
    );
    let context = span.context().span().span_context().clone();
    (span, Some(TraceParentV1 { trace_id: context.trace_id().to_bytes(), span_id: context.span_id().to_bytes() }))
}

/// Returns the span in which the leader handles a forwarded batch.
pub(crate) fn forwarded(parent: Option<TraceParentV1>) -> Span {
    let Some(TraceParentV1 { trace_id, span_id }) = parent else { return Span::none() };
    let trace_id = TraceId::from_bytes(trace_id);
    let span_id = SpanId::from_bytes(span_id);
    let remote = SpanContext::new(trace_id, span_id, TraceFlags::SAMPLED, true, TraceState::NONE);
    root(debug_span!(target: TARGET, parent: None, "forwarded", otel.kind = "server"), Some(remote))
}

/// Returns a span that covers building the response from an applied command.
pub(crate) fn reply(request_id: &str) -> Span {
    let Some(parent) = current() else { return Span::none() };
    debug_span!(target: TARGET, parent: &parent, "reply", gen_ai.tool.call.id = request_id)
}

/// The span for the stage that an action is currently in (`actor` or `propose`). Together, the
/// stages last from when the action is sent to an actor until its result is known. The span is
/// attached to the action because the stages run in other tasks. The default value is a disabled
/// span.
#[derive(Default)]
pub struct StageSpan(Option<Box<Stage>>);

struct Stage {
    parent: Span,
    span: Span,
}

impl StageSpan {
    /// Begins the `actor` stage as a child of the current span.
    pub(crate) fn begin(request_id: &str) -> Self {
        let mut stage = Self(current().map(|parent| Box::new(Stage { parent, span: Span::none() })));
        stage.actor(request_id);
        stage
    }

    /// Ends the current stage and begins the `actor` stage.
    pub(crate) fn actor(&mut self, request_id: &str) {
        if let Some(stage) = &mut self.0 {
            stage.span = debug_span!(target: TARGET, parent: &stage.parent, "actor", gen_ai.tool.call.id = request_id);
        }
    }

    /// Ends the current stage and begins the `propose` stage.
    pub(crate) fn propose(&mut self, request_id: &str) {
        if let Some(stage) = &mut self.0 {
            stage.span =
                debug_span!(target: TARGET, parent: &stage.parent, "propose", gen_ai.tool.call.id = request_id);
        }
    }
}
