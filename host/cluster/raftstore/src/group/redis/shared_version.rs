//! Refuses commands that depend on an outdated version of the state that gateways cache.
//!
//! The control region stores the version, and every timestamp response carries it. A request reports the
//! highest version that its client has received, and may name the version that it depends on.
//!
//! 1. Once a request has brought a version to the leader, no write that depends on a lower one commits in the
//!    region.
//! 2. The version is kept in memory. After an election, split or merge, the leader learns it from a timestamp
//!    that was requested afterwards, before it runs a write or coprocessor request that depends on a version.
//! 3. A refused write is rolled back, so that no other copy of it can commit. A retry of a committed write
//!    gets its stored outcome.
//! 4. A `compare_only` request, from a token that may not write all keys, neither changes the version nor
//!    waits for the leader to learn it. After an election, its write is compared with the versions that other
//!    requests have brought.

use nokv_proto::v1::Request;
use nokv_proto::v1::request::Command;

use crate::group::control::COUNTER_BITS;
use crate::group::validate::timestamp_of;
use crate::group::{Group, StoreContext};
use crate::planted::{self, Bug};

/// How long a version stays in force after a request last reported it. Later timestamps were issued after the
/// report, so their clients have checked them against the control region's version. An invented version thus
/// does no lasting harm.
const TRUST_MS: u64 = 10_000;

/// What a replica knows about the shared-state version.
#[derive(Debug, Default)]
pub(in crate::group) struct SharedVersion {
    /// The highest version that a request has reported.
    pub highest: u64,
    /// `highest` applies to commands with timestamps up to this one.
    trusted_until: u64,
    /// The leadership period ([`Group::time_token`]) in which a fresh timestamp last brought the version.
    fresh_token: u64,
}

impl Group {
    /// Records a version that a client or a follower has reported.
    pub(in crate::group) fn raise_shared_version(&mut self, version: u64, ctx: &StoreContext<'_>) {
        if version >= self.leader.shared.highest {
            let now = self.timestamps.cluster_time().max(ctx.time_limit);
            self.leader.shared.highest = version;
            self.leader.shared.trusted_until = now.saturating_add(TRUST_MS << COUNTER_BITS);
        }
    }

    /// Records the versions in `request`. If it depends on an outdated one, returns the highest version.
    pub(in crate::group) fn check_shared_version(
        &mut self,
        request: &Request,
        ctx: &StoreContext<'_>,
    ) -> Option<u64> {
        if request.compare_only {
            let version = request.under_version?;
            let is_trusted =
                request.command.as_ref().map_or(0, timestamp_of) <= self.leader.shared.trusted_until;
            let highest = is_trusted.then_some(self.leader.shared.highest).max(request.shared_version);
            return highest.filter(|highest| version < *highest);
        }
        if let Some(version) = request.shared_version {
            self.raise_shared_version(version, ctx);
            if request.time_token == self.time_token() {
                self.leader.shared.fresh_token = request.time_token;
            }
        }
        let version = request.under_version?;
        if request.command.as_ref().map_or(0, timestamp_of) > self.leader.shared.trusted_until {
            self.leader.shared.highest = version;
        }
        self.raise_shared_version(version, ctx);
        (version < self.leader.shared.highest && !planted::is(Bug::StaleStateIsAccepted))
            .then_some(self.leader.shared.highest)
    }

    /// Whether `request` must wait for a fresh timestamp, because earlier leaders may have seen a higher
    /// version. A snapshot read need not: the version that came with its timestamp covers everything that it
    /// can see.
    pub(in crate::group) fn lacks_shared_version(&self, request: &Request) -> bool {
        request.under_version.is_some()
            && !request.compare_only
            && !matches!(request.command, Some(Command::Get(_) | Command::Scan(_)))
            && self.leader.shared.fresh_token != self.time_token()
            && !planted::is(Bug::NewLeadersForgetSharedVersion)
    }
}
