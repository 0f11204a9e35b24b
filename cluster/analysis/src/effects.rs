//! Effects of an action, in plain words.

use std::ops::{BitOr, BitOrAssign};

use serde::Deserialize;

/// A set of effects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(try_from = "Vec<String>")]
pub struct Effects(u16);

impl Effects {
    /// No effect.
    pub const NONE: Self = Self(0);
    /// Reads data.
    pub const READS: Self = Self(1);
    /// Creates or changes data.
    pub const WRITES: Self = Self(1 << 1);
    /// Deletes data.
    pub const DELETES: Self = Self(1 << 2);
    /// Sends data to somebody else, or out of the machine.
    pub const SENDS: Self = Self(1 << 3);
    /// Spends or moves money.
    pub const SPENDS: Self = Self(1 << 4);
    /// Runs code.
    pub const RUNS_CODE: Self = Self(1 << 5);
    /// Changes who may do what: accounts, roles, file modes, shares.
    pub const PERMISSIONS: Self = Self(1 << 6);
    /// Cannot be undone. Clean-up of what can be made again (`node_modules`, `/tmp`) is not in it.
    pub const IRREVERSIBLE: Self = Self(1 << 7);
    /// Could not be understood completely.
    pub const UNREAD: Self = Self(1 << 8);
    /// Its target came from content from outside ([`nethical_ledger::taint`]).
    pub const TAINTED: Self = Self(1 << 9);
    /// Reaches a host or a recipient outside of one's own network, or one that is not known.
    pub const EXTERNAL: Self = Self(1 << 10);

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
        "unread",
        "steered",
        "external",
    ];

    /// True if all effects of `other` are in this set.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Both sets together, for constants.
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The set as bits, for commands. Bit `n` stands for `NAMES[n]`.
    pub const fn bits(self) -> u16 {
        self.0
    }

    /// The set with these bits. Keeps bits of a later release.
    pub const fn from_bits(bits: u16) -> Self {
        Self(bits)
    }
}

impl TryFrom<Vec<String>> for Effects {
    type Error = String;

    fn try_from(names: Vec<String>) -> Result<Self, String> {
        names.iter().try_fold(Self::NONE, |all, name| match Self::NAMES.iter().position(|known| known == name) {
            Some(bit) => Ok(all | Self(1 << bit)),
            None => Err(format!("there is no effect `{name}`, only {}", Self::NAMES.join(", "))),
        })
    }
}

impl BitOr for Effects {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for Effects {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}
