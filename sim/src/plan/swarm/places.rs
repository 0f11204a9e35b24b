//! The names of places in the code at which a seed can delay a machine or power it off, and of
//! unusual paths that it can force. Plans are drawn by position, so new names change the plans of
//! seeds.

/// Places in the code at which a machine may be delayed or lose power.
pub const PLACES: [&str; 29] = [
    "wal.sync.before",
    "wal.sync.after",
    "vote.before",
    "vote.after",
    "append.acknowledge",
    "append.acknowledged",
    "apply.reply",
    "propose.before",
    "reply.before",
    "lead.begin",
    "actor.passivate",
    "snapshot.write",
    "snapshot.rename",
    "snapshot.written",
    "snapshot.install",
    "seal.before",
    "seal.ending",
    "seal.after",
    "ring.made",
    "ring.held",
    "ring.rewrapped",
    "ring.destroyed",
    "members.change",
    "members.confirmed",
    "leave.lost",
    "leave.deleted",
    "copy.part",
    "copy.placed",
    "copy.leaves",
];

/// Unusual but permitted paths of the code.
pub const BUGGIFIED: [&str; 14] = [
    "wal.switch-early",
    "wal.batch-of-one",
    "log.read-disk",
    "snapshot.small-chunk",
    "snapshot.early",
    "seal.one-record",
    "seal.fetch-one",
    "actor.passivate-at-once",
    "actor.stale-version",
    "propose.one-command",
    "decide.repeat-answered",
    "forward.no-hint",
    "repair.other-bytes",
    "copy.other-bytes",
];
