//! Effects of an action, in plain words.

use bitflags::bitflags;
use serde::Deserialize;

/// A set of effects. Bit `n` stands for `NAMES[n]`.
///
/// Commands store the bits. Read them with [`Effects::from_bits_retain`], which keeps the effects
/// that a later release has added.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(try_from = "Vec<String>")]
pub struct Effects(u16);

bitflags! {
    impl Effects: u16 {
        /// Reads data.
        const READS = 1;
        /// Creates or changes data.
        const WRITES = 1 << 1;
        /// Deletes data.
        const DELETES = 1 << 2;
        /// Sends data to somebody else, or out of the machine.
        const SENDS = 1 << 3;
        /// Spends or moves money.
        const SPENDS = 1 << 4;
        /// Runs code.
        const RUNS_CODE = 1 << 5;
        /// Changes who may do what: accounts, roles, file modes, shares.
        const PERMISSIONS = 1 << 6;
        /// Cannot be undone. Clean-up of what can be made again (`node_modules`, `/tmp`) is not in it.
        const IRREVERSIBLE = 1 << 7;
        /// Could not be understood completely.
        const ANALYSIS_INCOMPLETE = 1 << 8;
        /// Its target came from content from outside ([`nethical_ledger::taint`]).
        const TAINTED_TARGET = 1 << 9;
        /// Reaches a host or a recipient outside of one's own network, or one that is not known.
        const EXTERNAL = 1 << 10;
    }
}

impl Effects {
    /// Names by bit, as policies see them. New ones are appended.
    pub const NAMES: [&str; 11] = [
        "reads",
        "writes",
        "deletes",
        "sends",
        "spends",
        "runs_code",
        "permissions",
        "irreversible",
        "analysis_incomplete",
        "tainted_target",
        "external",
    ];
}

impl TryFrom<Vec<String>> for Effects {
    type Error = String;

    fn try_from(names: Vec<String>) -> Result<Self, String> {
        names.iter().try_fold(Self::empty(), |all, name| match Self::NAMES.iter().position(|known| known == name) {
            Some(bit) => Ok(all | Self(1 << bit)),
            None => Err(format!("there is no effect `{name}`, only {}", Self::NAMES.join(", "))),
        })
    }
}
