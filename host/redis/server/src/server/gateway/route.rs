//! Chooses the route of each unit on a cluster, and runs a client's units in order.
//!
//! | units | route | rounds |
//! |---|---|---|
//! | their declared keys lie in one region | [leader](super::forward) | timestamp, leader |
//! | several regions, key scans, server commands, or declined by a leader | [transaction] | timestamp, reads, commit |
//! | a pipeline of single commands that jumps between regions | one transaction for up to [`SHARED_MAX`] | as above |
//! | `INFO`, `TIME` and others that show the cluster's state | inline, after a short wait for fresh state | timestamp |
//!
//! A leader whose store issues the timestamps takes them itself. Elsewhere, for reads of a rarely written
//! region, the timestamp and leader rounds run concurrently. A script is also a transaction while
//! `rename-command` is in use, or if it publishes while the names of the gateway's subscriptions exceed 2
//! KiB.
//!
//! [transaction]: super::transaction

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Notify;

use super::peers::{PEER_WAIT_MS, concerns_peers};
use super::slow_routes::Reason;
use super::waiters::may_join;
use super::{Frontend, Task};
use crate::commands::info::{shows_keyspace, shows_memory};
use crate::commands::{Entry, Flags};
use crate::executor::borrowed;
use crate::fail::Answer;
use crate::scripts::run::Source;
use crate::server::attempt::Response;
use crate::server::clients::client::ClientRef;
use crate::server::dispatch::Mode;
use crate::server::gateway::shared::{describe_again, renew};
use crate::server::pending::{Pending, declared_keys};
use crate::server::state::{Server, State};

/// The limits of a batch for a leader. A script or transaction counts as [`COMPOUND_WEIGHT`] commands.
const BATCH_MAX: usize = super::router::BATCH_UNITS_MAX;
const COMPOUND_WEIGHT: usize = 8;
const BATCH_BYTES_MAX: usize = 256 << 10;
/// The limits of a transaction that several commands of a pipeline share.
pub(super) const SHARED_MAX: usize = 128;
pub(super) const SHARED_BYTES_MAX: usize = 64 << 10;
/// A run of this many commands for one leader is cheaper than its share of a transaction.
const RUN_MIN: usize = 32;
/// After contention, a connection sends this many units without sharing a transaction. Leaders run commands
/// on a hot key back to back, while transactions would take turns for several rounds each.
pub(super) const UNSHARED: usize = 512;
/// How long a unit waits for other units of this gateway that own its keys. Their region may be down.
pub(super) const OWNER_WAIT_MS: u64 = 250;
/// How long a command that shows the cluster's state waits for it to be fresh.
pub(super) const FRESH_WAIT_MS: u64 = 200;
/// A unit whose deadline has passed while earlier units of its client failed still gets this long.
const GRACE_MS: u64 = 100;

/// What the previous attempt has found out about the next unit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// Nothing is known, so the unit is routed by its keys.
    Any,
    /// The unit must run in a transaction.
    Transaction,
}

/// The grace period of a client's first unanswered unit: see [`GRACE_MS`].
struct Grace {
    /// Identifies that unit.
    units_left: usize,
    until_ms: u64,
}

enum Route {
    Leader { region: u64, count: usize },
    Transaction { reason: Reason, count: usize },
}

/// Counts how often in a row a leader has declined each script, by the script's hash and the region.
#[derive(Default)]
pub(crate) struct Detours(BTreeMap<(u64, u64), u32>);

impl Detours {
    const SCRIPTS_MAX: usize = 1024;
    /// After this many declines in a row, only every [`Detours::PROBE_EVERY`]th call goes to the leader.
    const DECLINES_MAX: u32 = 4;
    const PROBE_EVERY: u32 = 16;

    fn id(unit: &Pending, region: u64) -> Option<(u64, u64)> {
        use std::hash::{DefaultHasher, Hasher};
        if !unit.entry.command.flags.has(Flags::SCRIPT) {
            return None;
        }
        let script = unit.unit.args.get(1)?;
        let mut hasher = DefaultHasher::new();
        hasher.write(script);
        Some((hasher.finish(), region))
    }

    /// Records whether a leader has run a unit.
    pub(super) fn note(&mut self, unit: &Pending, region: u64, has_run: bool) {
        let Some(id) = (!has_run || !self.0.is_empty()).then(|| Self::id(unit, region)).flatten() else {
            return;
        };
        if has_run {
            self.0.remove(&id);
            return;
        }
        if self.0.len() >= Self::SCRIPTS_MAX {
            self.0.pop_first();
        }
        let declines = self.0.entry(id).or_default();
        *declines = declines.wrapping_add(1);
    }

    /// Returns whether this call should bypass the leader, because it keeps declining the script.
    fn skips(&mut self, unit: &Pending, region: u64) -> bool {
        let id = (!self.0.is_empty()).then(|| Self::id(unit, region)).flatten();
        let Some(declines) = id.and_then(|id| self.0.get_mut(&id)) else { return false };
        let skips = *declines >= Self::DECLINES_MAX && !declines.is_multiple_of(Self::PROBE_EVERY);
        *declines = declines.wrapping_add(skips.into());
        skips
    }
}

impl Task {
    /// Routes and runs a client's units in order. Every command allocates and moves this future, so the large
    /// futures of the rare steps are boxed.
    pub(crate) async fn run_units(&self, client: &ClientRef, mut units: Vec<Pending>) -> Option<()> {
        let mut next = Next::Any;
        // Whether the shared state has all changes from before these units arrived, once that was asked.
        let mut is_current = None;
        let mut grace = Grace { units_left: 0, until_ms: 0 };
        let mut is_full = false;
        if units.iter().any(|unit| !unit.cursors.is_empty()) {
            Box::pin(self.fetch_cursors(units.iter().flat_map(|unit| unit.cursors.clone()).collect())).await;
        }

        while !units.is_empty() && client.borrow().close.is_none() {
            client.borrow_mut().set_expected_reply(Some(units[0].entry));
            let wants_memory = client.borrow_mut().end_attempt();
            let drained = self.server().state.drain(&mut client.borrow_mut());
            let must_wait = drained.is_some() || wants_memory;
            if (must_wait && !Box::pin(self.wait_for_memory(client, drained)).await)
                || self.host.ends_cancelled(client)
            {
                break;
            }

            if units[0].needs_server && self.has_peers() {
                Box::pin(self.query_peers(client, &units[0])).await;
            }
            if needs_no_transaction(&units[0]) {
                Box::pin(self.run_when_fresh(client, units.remove(0))).await;
                continue;
            }
            if units[0].needs_server && crate::replication::is_replicaof(units[0].entry.command) {
                Box::pin(self.prepare_replicaof(&units[0])).await;
            }

            let now_ms = self.router.now_ms();
            let deadline_ms =
                client.borrow_mut().routing.deadline_or_start(now_ms + self.router.timeout_ms());
            if grace.units_left != units.len() {
                grace = Grace { units_left: units.len(), until_ms: now_ms + GRACE_MS };
            }
            let deadline_ms = deadline_ms.max(grace.until_ms);

            // Such a script may need no row, and then nothing else would check the version.
            let tries_inline = next == Next::Any && self.is_keyless_script(&units[0]);
            if tries_inline && is_current.is_none() {
                is_current = Some(Box::pin(self.update_shared_state(FRESH_WAIT_MS)).await);
            }
            // A script is named by its text, but a function may have been loaded, replaced or deleted
            // elsewhere. So if the cluster is slow, a function takes a route that checks the version.
            let tries_inline = tries_inline
                && (is_current == Some(true) || Source::of(units[0].entry.command.name) != Source::Function);

            match self.prepare(client, &mut units, deadline_ms).await {
                Ok(true) => {}
                Ok(false) => continue,
                Err(fail) => {
                    self.server().fail(client, &units.remove(0), fail);
                    continue;
                }
            }

            if tries_inline && try_inline(&mut self.server(), client, &units[0]) {
                units.remove(0);
                continue;
            }

            let mut admitted = Ok(units.len());
            if limits_data(&self.server().state, client) {
                admitted = Box::pin(self.admit_growth(&mut units, &mut is_full)).await;
            }
            let route = match admitted {
                Ok(admitted) => self.route(&self.server(), client, &units[..admitted], next),
                Err(fail) => {
                    self.server().reject(client, &units.remove(0), fail);
                    continue;
                }
            };

            let (Route::Leader { count, .. } | Route::Transaction { count, .. }) = route;
            self.note_admitted(&units[..count]);
            self.let_owners_finish(&units[..count], matches!(route, Route::Leader { .. })).await;

            let before = units.len();
            next = match route {
                Route::Leader { region, .. } => {
                    self.forward(client, &mut units, count, region, deadline_ms).await
                }
                Route::Transaction { reason, .. } => {
                    let next = Box::pin(self.transact(client, &mut units, count, deadline_ms)).await?;
                    self.slow_routes.add(reason, before - units.len());
                    if client.borrow().lacks_memory() { Next::Transaction } else { next }
                }
            };

            let mut own = client.borrow_mut();
            own.routing.note_finished(before - units.len());
            drop(own);
            self.server().serve_waiting();
        }
        Some(())
    }

    /// Waits until the client's replies are `drained`, and for the memory that its last attempt has lacked.
    /// The wait does not count towards its deadline. Returns false if the request has ended meanwhile.
    async fn wait_for_memory(&self, client: &ClientRef, drained: Option<Rc<Notify>>) -> bool {
        if let Some(drained) = drained {
            drained.notified().await;
        }
        client.borrow_mut().routing.clear_deadline();
        self.host.until_attempt_reserved(client).await
    }

    /// Brings units up to date with the shared state and the script cache. Returns false as [`renew`]
    /// does.
    async fn prepare(&self, client: &ClientRef, units: &mut Vec<Pending>, deadline_ms: u64) -> Answer<bool> {
        self.catch_up(deadline_ms).await?;
        if !renew(&mut self.server(), client, units) {
            return Ok(false);
        }
        if units[0].needs_server && Box::pin(self.fetch_scripts(&units[0], deadline_ms)).await? {
            // The route of a script depends on its text, which has only now arrived.
            describe_again(&mut self.server(), client, &mut units[0]);
            return Ok(renew(&mut self.server(), client, units));
        }
        Ok(!self.note_scripts(units).await || renew(&mut self.server(), client, units))
    }

    /// Lets blocked clients take what was pushed for them, before others see it. Writes for a leader also let
    /// this gateway's transactions on the same keys finish, instead of making them conflict.
    async fn let_owners_finish(&self, units: &[Pending], is_for_leader: bool) {
        let scheduler = &self.scheduler;
        for (owners, applies) in
            [(&scheduler.served, !units[0].is_retry), (&scheduler.owners, is_for_leader && units[0].writes())]
        {
            if !applies || owners.is_empty() {
                continue;
            }
            let keys = declared_keys(units, &self.server().keys);
            let owned = owners.owned_by_others(keys.iter().map(|(space, key)| (*space, &key[..])), None);
            if !owned.is_empty() {
                Box::pin(async { self.router.within(OWNER_WAIT_MS, owners.enqueue(&owned).granted()).await })
                    .await;
            }
        }
    }

    /// Runs a keyless command that shows the cluster's state. If the cluster is slow, it shows what is known.
    async fn run_when_fresh(&self, client: &ClientRef, unit: Pending) {
        let mut is_counted = false;
        if unit.entry.command.name == "info" {
            let args = borrowed(&unit.unit.args);
            if shows_memory(&args) {
                self.update_size(FRESH_WAIT_MS).await;
            }
            if shows_keyspace(&args) {
                is_counted = self.update_key_counts(FRESH_WAIT_MS).await;
            }
        } else if !concerns_peers(unit.entry, &borrowed(&unit.unit.args)) {
            self.update_shared_state(FRESH_WAIT_MS).await;
        }

        let fetched = self.fetch_scripts(&unit, self.deadline()).await;
        self.host.until_resumed(false).await;
        let args = borrowed(&unit.unit.args);
        let (answer, sent) = {
            let server = &mut *self.server();
            if let Err(fail) =
                fetched.and_then(|_| server.state.check_access(client, unit.entry, &args, false))
            {
                return server.fail(client, &unit, fail);
            }

            let before = self.last_request();
            self.key_counts.borrow_mut().is_exact = is_counted;
            let ran = server.run_inline(client, unit.request(&args), Mode::default()).into_answer();
            self.key_counts.borrow_mut().is_exact = false;
            let Ok(answer) = ran else {
                return server.fail(client, &unit, crate::executor::WOULD_BLOCK);
            };

            self.report_subscriptions(&mut server.state);
            (answer, Some(self.last_request()).filter(|last| *last != before))
        };

        // What it has changed holds at all gateways before the reply. Its pushes are held back meanwhile.
        if let Some(request) = sent
            && (concerns_peers(unit.entry, &args) || unit.entry.command.name == "tracking")
        {
            self.await_peers(request, PEER_WAIT_MS).await;
        }

        self.server().write_response(client, &unit, Response::Answer(answer));
    }
}

impl Frontend {
    /// Returns whether a command may need nothing from the cluster.
    pub(crate) fn needs_no_round(&self, state: &State, entry: &Entry, args: &[&[u8]]) -> bool {
        let flags = entry.command.flags;
        if flags.has(Flags::SCRIPT) {
            return args[2] == b"0" && self.is_self_contained(entry, args);
        }
        let asks_peers = || self.has_peers() && concerns_peers(entry, args);
        flags.has(Flags::KEYLESS)
            && !reads_cluster_state(state, entry, args)
            && !changes_shared_state(entry, args)
            && !asks_peers()
    }

    /// Returns whether a unit is a script without declared keys that was not tried on the connection thread
    /// yet.
    fn is_keyless_script(&self, unit: &Pending) -> bool {
        unit.entry.command.flags.has(Flags::SCRIPT)
            && unit.unit.args[2] == "0"
            && !self.is_self_contained(unit.entry, &borrowed(&unit.unit.args))
    }

    /// The route of the first unit, and how many units take it together.
    fn route(&self, server: &Server, client: &ClientRef, units: &[Pending], next: Next) -> Route {
        // Only a transaction tells the client's cache what was read. Reads and writes do not share one,
        // because the invalidation for a write must not overtake the reply of an earlier read.
        let untracked_count = untracked(server, client, units);
        if untracked_count == 0 {
            let alike = units.iter().take_while(|unit| unit.writes() == units[0].writes()).count();
            let count = shareable(server, client, &units[..alike]).max(1);
            return Route::Transaction { reason: Reason::Tracking, count };
        }
        let units = &units[..untracked_count];

        // A script or `MULTI` that no leader takes shares its commit with the next ones on its keys.
        let leader = self.leader_of(server, &units[0], next);
        if let Err(reason) = leader
            && units[0].is_compound()
        {
            return Route::Transaction { reason, count: related(server, client, units) };
        }

        // Clients that contend for keys share their commits.
        if self.joins_group(server, client, units) {
            let reason = leader.err().unwrap_or(Reason::Contention);
            return Route::Transaction { reason, count: related(server, client, units) };
        }

        // A single command that no leader takes is a transaction, which the next commands of a pipeline may share.
        let region = match leader {
            Ok(region) => region,
            Err(reason) if next == Next::Transaction => return Route::Transaction { reason, count: 1 },
            Err(reason) => {
                return Route::Transaction { reason, count: shareable(server, client, units).max(1) };
            }
        };

        // The leader takes all that follows in its region, unless the pipeline soon goes on elsewhere.
        let in_region = self.run_length(server, units, region);
        let shared = if in_region < RUN_MIN { shareable(server, client, units) } else { 0 };
        if shared > in_region && self.is_transaction_faster(server, &units[..shared], in_region) {
            return Route::Transaction { reason: Reason::Regions, count: shared };
        }
        Route::Leader { region, count: in_region }
    }

    /// The region to whose leader a unit is sent, or why it is sent to none.
    fn leader_of(&self, server: &Server, unit: &Pending, next: Next) -> Result<u64, Reason> {
        let region = self.region_of(server, unit)?;
        let is_declined = next == Next::Transaction || self.detours.borrow_mut().skips(unit, region);
        if is_declined { Err(Reason::Declined) } else { Ok(region) }
    }

    /// Returns whether the first unit writes keys for which other clients are sharing commits.
    fn joins_group(&self, server: &Server, client: &ClientRef, units: &[Pending]) -> bool {
        let keys = || declared_keys(&units[..1], &server.keys);
        units[0].writes()
            && (units[0].is_compound() || units.len() == 1)
            && self.contention.borrow_mut().has_groups(keys, || self.router.now_ms())
            && may_join(client, &units[0])
    }

    /// Returns whether one transaction runs `units` in fewer round trips than their leaders, of which the first
    /// would take `in_first` units. Each leader takes two, and a transaction two, or five if it writes.
    fn is_transaction_faster(&self, server: &Server, units: &[Pending], in_first: usize) -> bool {
        let rest = &units[in_first..];
        let Ok(second) = self.region_of(server, &rest[0]) else { return true };
        let needs_third_leader = || self.run_length(server, rest, second) < rest.len();
        !units.iter().any(Pending::writes) || needs_third_leader()
    }

    /// The region whose leader can run a unit, as far as this gateway knows.
    fn region_of(&self, server: &Server, unit: &Pending) -> Result<u64, Reason> {
        let state = &server.state;
        let is_script = unit.flags.has(Flags::SCRIPT);
        // A leader reports no single commands, and knows neither `rename-command` nor the replica settings.
        let is_traced =
            unit.is_compound() && (state.clients.monitors > 0 || state.slow_from() == Some(Duration::ZERO));
        let is_custom = is_script && (!state.config.renamed.is_empty() || !state.takes_all());

        if unit.needs_server || unit.needs_transaction {
            return Err(Reason::Command);
        }
        if invalidates(state, unit) {
            return Err(Reason::Tracking);
        }
        if is_traced {
            return Err(Reason::Monitor);
        }
        if is_custom {
            return Err(Reason::Settings);
        }
        if unit.size() > BATCH_BYTES_MAX {
            return Err(Reason::Size);
        }

        let mut keys = unit.space_keys(&server.keys);
        // A script without declared keys is tried where the keys of its database begin.
        let (space, key) = keys.next().unwrap_or((server.keys.space(unit.db), &[]));
        let region = self
            .router
            .locate(space, key)
            .filter(|route| route.has_elements || !unit.needs_elements)
            .ok_or(Reason::Regions)?
            .region;

        keys.all(|(space, key)| self.router.locate(space, key).is_some_and(|route| route.region == region))
            .then_some(region)
            .ok_or(Reason::Regions)
    }

    /// How many units go to the leader of `region` in one batch; at least the first one.
    fn run_length(&self, server: &Server, units: &[Pending], region: u64) -> usize {
        let weight_of = |unit: &Pending| if unit.is_compound() { COMPOUND_WEIGHT } else { 1 };
        let mut bytes = units[0].size();
        let mut weight = weight_of(&units[0]);
        let follows = units.array_windows().take_while(|[previous, unit]| {
            bytes += unit.size();
            weight += weight_of(unit);
            // A batch that begins with a read takes no write, so that its replies are not stored.
            (units[0].writes() || !unit.writes())
                && weight <= BATCH_MAX
                && bytes <= BATCH_BYTES_MAX
                && !wakes_clients(server, previous)
                && !unit.entry.command.flags.has(Flags::KEYLESS)
                && self.region_of(server, unit).is_ok_and(|other| other == region)
        });
        1 + follows.count()
    }
}

/// Returns whether a unit writes a declared key that a client of this gateway may cache.
fn invalidates(state: &State, unit: &Pending) -> bool {
    unit.writes() && unit.keys.iter().any(|(_, key)| state.clients.tracking.has(key))
}

/// How many of the first units neither register a key for the client's own cache, nor invalidate one.
fn untracked(server: &Server, client: &ClientRef, units: &[Pending]) -> usize {
    let state = &server.state;
    let client = client.borrow();
    let Some(tracks) = &client.tracks else { return units.len() };
    let is_broadcast = matches!(tracks.mode, crate::server::clients::tracking::Mode::Broadcast(_));
    let is_tracked = |unit: &Pending| {
        let has_prefix = || is_broadcast && unit.keys.iter().any(|(_, key)| state.clients.tracking.has(key));
        let registers = unit.flags.has(Flags::READ) && (client.tracks_reads() || has_prefix());
        // A script need not declare its keys.
        registers || invalidates(state, unit) || (unit.flags.has(Flags::SCRIPT) && client.uses_tracking())
    };
    // A pipeline with both kinds shares transactions, which takes fewer rounds than changing routes.
    let ahead = &units[..units.len().min(BATCH_MAX)];
    ahead.iter().position(is_tracked).map_or(ahead.len(), |at| if at < RUN_MIN { 0 } else { at })
}

/// Returns whether a command needs a transaction because it changes the shared state.
fn changes_shared_state(entry: &Entry, args: &[&[u8]]) -> bool {
    entry.command.flags.has(Flags::CHANGES_SHARED)
        && (entry.parent.is_none_or(|parent| parent.name != "config")
            || entry.command.name == "rewrite"
            || crate::commands::config::sets_shared_setting(args))
}

/// Returns whether a keyless command shows state that lives in the cluster.
pub(crate) fn reads_cluster_state(state: &State, entry: &Entry, args: &[&[u8]]) -> bool {
    match entry.parent.unwrap_or(entry.command).name {
        "info" => shows_keyspace(args) || (state.config.eviction.bytes_max != 0 && shows_memory(args)),
        "time" => true,
        _ => entry.command.flags.has(Flags::READS_SHARED),
    }
}

/// Returns whether `maxmemory` applies to a client. What a master has accepted, its replica accepts too.
fn limits_data(state: &State, client: &ClientRef) -> bool {
    state.config.eviction.bytes_max != 0 && !client.borrow().replication.is_master && !state.is_replica()
}

fn needs_no_transaction(unit: &Pending) -> bool {
    unit.entry.command.flags.has(Flags::KEYLESS)
        && !changes_shared_state(unit.entry, &borrowed(&unit.unit.args))
}

/// Runs and answers a unit on the connection thread, unless it needs rows or takes long.
fn try_inline(server: &mut Server, client: &ClientRef, unit: &Pending) -> bool {
    if server.is_busy() {
        return false;
    }
    server.refresh_clock();
    let args = borrowed(&unit.unit.args);
    let mode = Mode { is_tentative: true, ..Mode::default() };
    let Ok(answer) = server.run_inline(client, unit.request(&args), mode).into_answer() else {
        return false;
    };
    server.write_response(client, unit, Response::Answer(answer));
    true
}

/// How many scripts and transactions of a pipeline share a key with the first one, and may share its commit.
fn related(server: &Server, client: &ClientRef, units: &[Pending]) -> usize {
    /// Keys beyond these are not compared.
    const KEYS_MAX: usize = 32;
    let is_plain =
        |unit: &Pending| unit.is_compound() && unit.writes() && !unit.ends_batch() && may_join(client, unit);
    // MONITOR shows the commands of a transaction after its first unit.
    if !is_plain(&units[0]) || !client.borrow().routing.may_share() || server.state.clients.monitors > 0 {
        return 1;
    }
    let mut bytes = units[0].bytes;
    let follows = units.array_windows().take(SHARED_MAX - 1).take_while(|[previous, unit]| {
        bytes += unit.bytes;
        is_plain(unit)
            && bytes <= BATCH_BYTES_MAX
            && !wakes_clients(server, previous)
            && units[0].keys.iter().take(KEYS_MAX).any(|key| unit.keys.contains(key))
    });
    1 + follows.count()
}

/// How many units may share one transaction.
fn shareable(server: &Server, client: &ClientRef, units: &[Pending]) -> usize {
    if !client.borrow().routing.may_share() {
        return 0;
    }

    let mut bytes = 0;
    let mut follows_wake = false;
    let mut flags = Flags(0);
    let shareable = units.iter().take(SHARED_MAX).take_while(|unit| {
        bytes += unit.bytes;
        flags = flags.and(unit.flags);
        let is_simple =
            !(unit.is_compound() || unit.ends_batch() || unit.scans_all() || unit.flags.has(Flags::KEYLESS));
        // A commit would have to check the scanned range.
        let scans_and_writes = flags.has(Flags::SCANS_KEYS) && flags.has(Flags::WRITE);
        let may_share = is_simple && !follows_wake && !scans_and_writes && bytes <= SHARED_BYTES_MAX;
        follows_wake = wakes_clients(server, unit);
        may_share
    });
    shareable.count()
}

/// Returns whether a unit writes a key that a client is blocked on. Blocked clients are served right after
/// the write that wakes them, before the writer's next command.
pub(super) fn wakes_clients(server: &Server, unit: &Pending) -> bool {
    let waiting = &server.state.clients.common.waiting;
    unit.writes() && unit.keys.iter().any(|(db, key)| waiting.is_for(*db, key))
}
