//! The properties of a command.

/// A bit set of command flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Flags(pub u32);

macro_rules! flags {
    ($($(#[$doc:meta])* $name:ident = $bit:literal, $text:literal;)*) => {
        impl Flags {
            $($(#[$doc])* pub const $name: Self = Self(1 << $bit);)*

            /// Returns the names of the flags that are set, for `COMMAND INFO`.
            pub fn names(self) -> impl Iterator<Item = &'static str> {
                [$((1u32 << $bit, $text)),*].into_iter().filter(move |(bit, _)| self.0 & bit != 0).map(|(_, text)| text)
            }
        }
    };
}

flags! {
    /// Writes keys.
    WRITE = 0, "write";
    /// Reads keys.
    READ = 1, "readonly";
    /// May increase the data size.
    GROWS = 2, "denyoom";
    /// An administrative command.
    ADMIN = 3, "admin";
    /// A Pub/Sub command.
    PUBSUB = 4, "pubsub";
    /// The command is not allowed in scripts.
    NO_SCRIPT = 5, "noscript";
    /// May wait for keys.
    BLOCKING = 6, "blocking";
    /// Allowed while data is loading.
    LOADING = 7, "loading";
    /// Allowed on a stale replica.
    STALE = 8, "stale";
    /// Runs in constant or logarithmic time.
    FAST = 9, "fast";
    /// Allowed before authentication.
    NO_AUTH = 10, "no_auth";
    /// The command is not allowed inside `MULTI`.
    NO_MULTI = 11, "no_multi";
    /// Its key positions depend on the arguments.
    MOVABLE_KEYS = 12, "movablekeys";
    /// MONITOR does not show it.
    SKIP_MONITOR = 13, "skip_monitor";
    /// SLOWLOG does not show it.
    SKIP_SLOWLOG = 14, "skip_slowlog";
    /// Allowed while the server is busy.
    ALLOW_BUSY = 15, "allow_busy";
}

/// Properties that `COMMAND INFO` does not show.
impl Flags {
    /// The command touches only its own keys, accesses elements only by name or as one range, and gives the
    /// same result when retried. Pipelined commands with this flag may share a commit.
    pub const CHEAP: Self = Self(1 << 16);
    /// Inspects a key without updating its LRU/LFU statistics.
    pub const NO_TOUCH: Self = Self(1 << 17);
    /// Runs a script.
    pub const SCRIPT: Self = Self(1 << 18);
    /// Lists or counts the keys of a database, so its result depends on keys that it does not name.
    pub const SCANS_KEYS: Self = Self(1 << 19);
    /// Needs no transaction: it neither reads nor writes keys.
    pub const KEYLESS: Self = Self(1 << 20);
    /// Depends on per-key state in the memory of the client's server, such as idle time, so it cannot be
    /// forwarded to a region leader.
    pub const LOCAL: Self = Self(1 << 21);
    /// The arguments after its key are members.
    pub const MEMBERS: Self = Self(1 << 22);
    /// The arguments after its key are members, each followed by a value.
    pub const MEMBERS_WITH_VALUES: Self = Self(1 << 23);
    /// The arguments after its key are scores, each followed by a member.
    pub const SCORES_WITH_MEMBERS: Self = Self(1 << 24);
    /// Only a master or an append-only file may send it. Clients see no such command.
    pub const OF_MASTERS: Self = Self(1 << 25);
    /// Keyless, but shows or depends on the state that gateways share, so a gateway synchronizes first.
    pub const READS_SHARED: Self = Self(1 << 27);
    /// Keyless, but may change the state that gateways share, which takes a transaction on a cluster.
    pub const CHANGES_SHARED: Self = Self(1 << 28);
    /// Uses the time only to tell what has expired, unlike `TTL` and `XPENDING`.
    pub const TIMELESS: Self = Self(1 << 29);
    /// The flags of a read that uses the time only to tell what has expired.
    pub(crate) const READ_VALUES: Self = Self::READ.and(Self::TIMELESS);
}

impl Flags {
    /// The union of both sets of flags.
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// These flags without those in `other`.
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns whether all flags in `other` are set.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}
