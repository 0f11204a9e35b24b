//! Handles the operations that show statistics. They decide nothing.

use std::sync::Arc;

use nethical_protocol::api::*;

use crate::admin::{alarms, drift, refusals, scores, sla};
use crate::api::Handlers;
use crate::groups::Core;

/// Registers the handlers.
pub fn register(core: &Arc<Core>, handlers: &mut Handlers) {
    handlers
        .of(core)
        .on(|core, _, ListAlarms { query }| alarms::list(core, query))
        .on(|core, _, ListDrift { query }| drift::list(core, query))
        .on(|core, _, GetScores { query }| scores::report(core, query))
        .on(|core, _, ListRefusals { query }| refusals::list(core, query))
        .on(async |core, _, GetSla { query }| {
            query.cursor.as_ref().map_or(Ok(()), |cursor| check_name("cursor", cursor))?;
            sla::list(core, query).await
        });
}
