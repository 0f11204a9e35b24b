//! Routes for the logs' files, which other verifiers read. Checkpoints and hashes are for everybody:
//! they prove a log and tell nothing about it. Entries tell who does what, and when.

use nethical_audit::publish::Resource;
use nethical_protocol::control::caller::Permission;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::GroupId;

use super::call::{Call, Handled, Reply};
use super::endpoint::endpoints;

endpoints! {
    "audit";

    /// Get a partition's checkpoint, a C2SP signed note.
    GetCheckpoint: GET "/v1/audit/checkpoint/{partition}" None, Read => checkpoint,
        |description| { description.path::<GroupId>("partition").text(200, "The note."); };

    /// Get a log's published checkpoint with cosignatures (c2sp.org/tlog-tiles).
    GetLogCheckpoint: GET "/log/{partition}/checkpoint" None, Open => log_checkpoint,
        |description| { description.parameter::<String>("path", "partition", LOG_NAME).text(200, "The note."); };

    /// Get a tile of hashes or a bundle of leaves (c2sp.org/tlog-tiles).
    ///
    /// The path is `<level>/<index>[.p/<width>]` or `entries/<index>[.p/<width>]`. Its slashes are
    /// not escaped.
    GetLogTile: GET "/log/{partition}/tile/{*path}" None, Open => log_tile,
        |description| {
            description.parameter::<String>("path", "partition", LOG_NAME).path::<String>("path");
            description.response::<String>("200", "application/octet-stream", "Its bytes.");
        };
}

/// Describes the parameter that names a log.
const LOG_NAME: &str = "A partition's number, or `cluster` for the cluster log.";
/// Name of the cluster log in paths.
const CLUSTER_LOG: &str = "cluster";
/// Cache control of a checkpoint, which is renewed at most once a second.
const CHECKPOINT_CACHE: &str = "public, max-age=1";
/// Cache control of a tile. A tile with its width in the name never changes.
const TILE_CACHE: &str = "public, max-age=31536000, immutable";
/// Cache control of entries. They need a credential, so no proxy may give them to others.
const ENTRIES_CACHE: &str = "private, max-age=31536000, immutable";

/// `GET /v1/audit/checkpoint/{partition}`, a C2SP signed note
pub async fn checkpoint(call: Call) -> Handled {
    let group = call.parsed("partition")?;
    Ok(Reply::text("text/plain; charset=utf-8", call.api.service.checkpoint(group).await?))
}

/// Returns the log named in the path: a partition's by its number, or the cluster log.
fn log_of(call: &Call) -> Result<GroupId, Problem> {
    if call.param("partition") == CLUSTER_LOG {
        return Ok(GroupId::CONTROL);
    }
    let none = || Problem::new(Code::NotFound, "logs are named by a partition's number, or `cluster`");
    call.parsed("partition").ok().filter(|group: &GroupId| group.is_partition()).ok_or_else(none)
}

/// `GET /log/{partition}/checkpoint` (c2sp.org/tlog-tiles)
pub async fn log_checkpoint(call: Call) -> Handled {
    let note = call.api.service.published(log_of(&call)?, Resource::Checkpoint).await?;
    Ok(Reply::text("text/plain; charset=utf-8", note).header("cache-control", CHECKPOINT_CACHE))
}

/// `GET /log/{partition}/tile/{*path}` (c2sp.org/tlog-tiles)
pub async fn log_tile(call: Call) -> Handled {
    let path = format!("tile/{}", call.param("path"));
    let none = || Problem::new(Code::NotFound, "tiles are <level>/<index>[.p/<width>] or entries/<index>[.p/<width>]");
    let resource = Resource::parse(&path).ok_or_else(none)?;
    let cache = match resource {
        Resource::Entries { .. } => call.api.check(Permission::Read, None).map(|()| ENTRIES_CACHE)?,
        _ => TILE_CACHE,
    };
    let bytes = call.api.service.published(log_of(&call)?, resource).await?;
    Ok(Reply::text("application/octet-stream", bytes).header("cache-control", cache))
}
