//! The spans of `tracing` along the path of a decision.
//!
//! ```text
//! decide                        opened by the listener's side, with `root`
//! └ route
//!   └ forward                   only if another node leads the partition
//!     └ forwarded               on that node
//!       ├ actor                 waits in the mailbox, is evaluated and encrypted
//!       ├ propose               is batched, replicated and applied
//!       └ reply
//! ```
//!
//! Only a sampled request has spans: each function here returns a disabled span unless it is called
//! within an enabled one of this module. If no subscriber wants debug spans, that check is one
//! atomic load. No span has arguments, or names of tenants and agents.

use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState};
use tracing::level_filters::LevelFilter;
use tracing::{Span, debug_span};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

use nethical_protocol::ids::{GroupId, NodeId};

use crate::runtime::message::message;

/// The target of all spans of a decision. Their level is debug.
pub const TARGET: &str = "nethical::spans";

message! {
    /// The `traceparent` of a sampled trace (W3C Trace Context, section 3.2).
    struct TraceParentV1 {
        /// Id of the trace.
        pub trace_id: [u8; 16],
        /// Id of the parent span.
        pub span_id: [u8; 8],
    }
}

/// Makes a new span the first one on this node, below `remote` if there is such a span. Returns a
/// disabled span if the trace is not sampled, or if this node exports no traces.
pub fn root(span: Span, remote: Option<SpanContext>) -> Span {
    if let Some(remote) = remote {
        // This fails only if nothing is exported, and the span is not sampled then.
        let _ = span.set_parent(Context::new().with_remote_span_context(remote));
    }
    let is_sampled = span.context().span().span_context().is_sampled();
    if is_sampled { span } else { Span::none() }
}

/// The entered span, if it belongs to a sampled request.
fn current() -> Option<Span> {
    if LevelFilter::current() < LevelFilter::DEBUG {
        return None;
    }
    Some(Span::current()).filter(|span| span.metadata().is_some_and(|metadata| metadata.target() == TARGET))
}

/// The span of routing a batch, with all attempts.
pub(crate) fn route() -> Span {
    current().map_or_else(Span::none, |parent| debug_span!(target: TARGET, parent: &parent, "route"))
}

/// The span of one RPC to a partition's leader, and the trace context that the RPC carries.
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

/// The span of answering that RPC.
pub(crate) fn forwarded(parent: Option<TraceParentV1>) -> Span {
    let Some(TraceParentV1 { trace_id, span_id }) = parent else { return Span::none() };
    let trace_id = TraceId::from_bytes(trace_id);
    let span_id = SpanId::from_bytes(span_id);
    let remote = SpanContext::new(trace_id, span_id, TraceFlags::SAMPLED, true, TraceState::NONE);
    root(debug_span!(target: TARGET, parent: None, "forwarded", otel.kind = "server"), Some(remote))
}

/// The span of turning an applied command into its answer.
pub(crate) fn reply(request_id: &str) -> Span {
    let Some(parent) = current() else { return Span::none() };
    debug_span!(target: TARGET, parent: &parent, "reply", gen_ai.tool.call.id = request_id)
}

/// The span of the stage in which an action is, between its submission to an actor and its result.
/// It travels with the action, because other tasks run these stages. The default is disabled.
#[derive(Default)]
pub struct StageSpan(Option<Box<Stage>>);

struct Stage {
    parent: Span,
    span: Span,
}

impl StageSpan {
    /// Begins the stage `actor` below the entered span.
    pub(crate) fn begin(request_id: &str) -> Self {
        let mut stage = Self(current().map(|parent| Box::new(Stage { parent, span: Span::none() })));
        stage.actor(request_id);
        stage
    }

    /// Ends the current stage, and begins `actor`.
    pub(crate) fn actor(&mut self, request_id: &str) {
        if let Some(stage) = &mut self.0 {
            stage.span = debug_span!(target: TARGET, parent: &stage.parent, "actor", gen_ai.tool.call.id = request_id);
        }
    }

    /// Ends the current stage, and begins `propose`.
    pub(crate) fn propose(&mut self, request_id: &str) {
        if let Some(stage) = &mut self.0 {
            stage.span =
                debug_span!(target: TARGET, parent: &stage.parent, "propose", gen_ai.tool.call.id = request_id);
        }
    }
}
