//! Applies many commands of a master's stream in one transaction.
//!
//! 1. A batch ends only between the master's transactions, and commits with its position.
//! 2. Commands run at time 0, when nothing has expired: only the master expires keys.
//! 3. A batch runs speculatively, and all rows that it missed are fetched together. So its round
//!    trips grow with the depth of its reads, not with the number of its commands.
//! 4. Any error stops the stream before that command or transaction.

use std::sync::Arc;

use nokv_core::Error;
use nokv_core::formats::redis::Followed;
use nokv_redis_data::commands::Settings;
use nokv_redis_data::unit::{Args, owned};

use super::retry::Retry;
use super::rows::{Rows, announce_position, committed, settle_position};
use super::snapshot::{keyspace, sweep};
use crate::commands::args::is;
use crate::config::Config;
use crate::executor::{Request, borrowed};
use crate::fail::{Answer, Fail};
use crate::replication::apply::{master_client, shown};
use crate::replication::decoder::Decoder;
use crate::replication::unsupported;
use crate::server::attempt::{Attempt, Pace};
use crate::server::clients::client::ClientRef;
use crate::server::dispatch::TRIES;
use crate::server::gateway::router::Loader;
use crate::server::gateway::shared::{GUARD, mark_changes};
use crate::server::state::State;
use crate::store::backend::{Conditions, Table};
use crate::store::effects::{Class, Effects};
use crate::store::keyspace::Keyspace;
use crate::store::txn::Txn;

/// A batch is closed once it has this many commands or bytes.
const BATCH_COMMANDS: usize = 2048;
pub(super) const BATCH_BYTES: usize = 1 << 20;

/// A command or a transaction of the master, and its bytes in the stream.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Unit {
    commands: Vec<Args>,
    bytes: u64,
}

/// Groups the commands of the stream into units, and those into batches.
#[derive(Default)]
pub(super) struct Batches {
    decoder: Decoder,
    open: Unit,
    in_multi: bool,
}

impl Batches {
    /// The bytes that were removed from the input for `units` and for the unit that is still incomplete.
    pub(super) fn bytes_with(&self, units: &[Unit]) -> u64 {
        self.open.bytes + units.iter().map(|unit| unit.bytes).sum::<u64>()
    }

    /// Removes the next batch from `input`. It is empty if no unit has arrived completely. `skips` is the
    /// setting `nokv-skip-unsupported`.
    pub(super) fn next(&mut self, input: &mut Vec<u8>, skips: bool) -> Result<Vec<Unit>, String> {
        let mut units = Vec::new();
        let mut at = 0;
        let mut commands = 0;
        while units.is_empty() || (commands < BATCH_COMMANDS && at < BATCH_BYTES) {
            let command = match self.decoder.decode(&input[at..], skips) {
                Ok(Some(command)) => command,
                Err(error) if units.is_empty() => return Err(format!("Protocol error: {}", error.0)),
                // The next call reports an error.
                Ok(None) | Err(_) => break,
            };

            let args = command.args();
            match args.first() {
                Some(name) if is(name, "multi") => self.in_multi = true,
                Some(name) if is(name, "exec") => self.in_multi = false,
                Some(name) if !is(name, "ping") => {
                    self.open.commands.push(owned(&args));
                }
                _ => {}
            }

            at += command.len;
            commands += 1;
            self.open.bytes += command.len as u64;
            if !self.in_multi {
                units.push(std::mem::take(&mut self.open));
            }
        }

        input.drain(..at);
        Ok(units)
    }
}

/// What a batch depends on beside its commands.
pub(super) struct Context {
    /// The position that the cluster must have.
    pub(super) from: Followed,
    /// The master's replication id, which a partial resync may have changed.
    pub(super) history: [u8; 40],
    pub(super) settings: Settings,
    pub(super) listened: Class,
}

/// The result of a commit.
pub(super) struct Applied {
    /// The number of units that were applied, counted from the first one.
    pub(super) units: usize,
    pub(super) position: Followed,
    pub(super) effects: Effects,
    pub(super) commit: u64,
}

/// Returns whether the same commands would fail again.
pub(super) const fn is_permanent(fail: &Fail) -> bool {
    fail.is_of_command() || matches!(fail, Fail::Store(Error::BatchTooLarge { .. }))
}

/// Applies the first unit, and as many others as it can. It blocks.
pub(super) fn apply(
    loader: &Arc<dyn Loader>,
    mut units: &[Unit],
    context: &Context,
    retry: &Retry,
) -> Answer<Applied> {
    let mut conflicts = 0;
    retry.run(|| {
        loop {
            match attempt(loader, units, context, retry) {
                // Clients write too: `PFCOUNT` stores its result.
                Err(Fail::Store(Error::Conflict)) if conflicts < TRIES => conflicts += 1,
                Err(fail) if units.len() > 1 && is_permanent(&fail) => units = &units[..units.len() / 2],
                result => return result,
            }
        }
    })
}

fn attempt(loader: &Arc<dyn Loader>, units: &[Unit], context: &Context, retry: &Retry) -> Answer<Applied> {
    let transaction = loader.transaction()?;
    let fetch = || transaction.clone().fetch_missing().map(|fetch| loader.wait(fetch)).is_some();
    // The transaction does not block yet. Fetch the rows that the reads have missed, and repeat them.
    let (mut keys, rows) = loop {
        let mut txn = Txn::new(transaction.clone());
        match (keyspace(transaction.clone()), Rows::read(&mut txn)) {
            (Ok(keys), Ok(rows)) => break (keys, rows),
            _ if fetch() => {}
            (Err(fail), _) | (_, Err(fail)) => return Err(fail),
        }
    };

    if rows.position.as_ref() != Some(&context.from) {
        // Neither waiting nor a full sync is called for: the next connection starts at the stored position.
        let why = "the cluster's position in the stream has changed";
        return Err(Error::InvalidArgument(why.to_owned()).into());
    }

    let mut runner = Runner::new(context)?;
    transaction.allow_blocking();
    let mut db = Ok(0);
    let speculated = transaction.speculate(&mut || db = runner.run(&mut keys, units, true));
    let db = speculated.map_err(Fail::from).and(db).or_else(|_| runner.run(&mut keys, units, false))?;

    let offset = context.from.offset + units.iter().map(|unit| unit.bytes).sum::<u64>();
    let position = Followed { offset, db, history: context.history };
    let is_flush = keys.effects().is_flushed;
    // ORDER: a flush goes on after its first commit, and has no position until it ends.
    rows.set_position(keys.txn(), if is_flush { None } else { Some(&position) });
    mark_changes(&mut keys);
    let changes_state = keys.txn().changes().has_written(Table::System, GUARD);

    // Take the effects first, because a commit with an unknown outcome would discard them.
    let effects = std::mem::take(keys.effects());
    let commit = match committed(keys.commit()) {
        Ok(commit) => {
            if is_flush {
                retry.run(|| announce_position(loader, Some(&position)))?;
            } else if changes_state {
                retry.run(|| Ok(loader.announce(commit)?))?;
            }
            Ok(commit)
        }
        Err(fail @ Fail::Store(Error::OutcomeUnknown(_))) => {
            // The position is committed with the batch, so it shows whether the commit has happened.
            let (stored, settled) = retry.run(|| settle_position(loader.clone()))?;
            let is_applied = stored.as_ref() != Some(&context.from);
            if is_applied && is_flush {
                // The flush may be unfinished. Its changes can be repeated, unlike the commands that made
                // them.
                retry.run(|| {
                    transaction.catch_up();
                    committed(transaction.commit(keys.txn_ref().changes(), &Conditions::NONE))
                })?;
            }
            if is_applied && (is_flush || changes_state) {
                retry.run(|| announce_position(loader, Some(&position)))?;
            }
            if is_applied { Ok(settled) } else { Err(fail) }
        }
        Err(fail) => return Err(fail),
    };

    retry.run(|| sweep(&mut keys))?;
    Ok(Applied { units: units.len(), position, effects, commit: commit? })
}

/// A private server state that runs one batch. It is needed because a master also sends server commands, such
/// as `SWAPDB` and `FUNCTION`.
struct Runner<'c> {
    state: State,
    client: ClientRef,
    context: &'c Context,
}

impl<'c> Runner<'c> {
    fn new(context: &'c Context) -> Answer<Self> {
        let state = State::new(Config { busy_after_ms: 0, ..Config::default() }).map_err(Fail::text)?;
        let client = master_client(&state, context.from.db);
        Ok(Self { state, client, context })
    }

    /// Runs the units from the start of the transaction, and returns the selected database. A trial goes on
    /// after errors to find all missing rows, and leaves out the commands that change the server's state.
    fn run(&mut self, keys: &mut Keyspace, units: &[Unit], is_trial: bool) -> Answer<u8> {
        keys.begin(0);
        keys.effects().listened = self.context.listened;
        keys.effects().is_watched = true;
        // Clients of any gateway may watch keys.
        keys.txn().leave_traces(true);

        let table = self.state.table;
        let commands = units.iter().flat_map(|unit| &unit.commands);
        if !is_trial && commands.clone().any(|args| is(&args[0], "function") || is(&args[0], "fcall")) {
            self.state.scripts.libraries.restore(keys.txn().backend().as_ref())?;
        }

        let mut attempt = Attempt::new(&self.state, &self.client, Pace::Whole);
        attempt.session.settings = self.context.settings;
        attempt.run(&mut self.state, keys, &self.client, |executor| {
            let mut missed = None;
            for args in commands.map(|args| borrowed(args)) {
                let result = table.resolve(&args).and_then(|entry| {
                    if is_trial && table.data(entry).is_none() {
                        Err(crate::executor::WOULD_BLOCK)
                    } else {
                        executor.execute(Request::command(entry, &args))
                    }
                });

                match result.map_err(|fail| unsupported::refusal(&args).unwrap_or(fail)) {
                    Ok(_) => {}
                    Err(fail) if is_trial => missed = Some(fail),
                    Err(fail) if fail.is_of_command() => {
                        return Err(Fail::text(format!("{} (in {})", fail.line(), shown(&args))));
                    }
                    Err(fail) => return Err(fail),
                }
            }
            missed.map_or(Ok(executor.db), Err)
        })
    }
}

#[cfg(test)]
mod tests {
    use nokv_redis_data::envelope;

    use super::*;
    use crate::replication::replicas::push_command;

    fn stream(lines: &[&str]) -> Vec<u8> {
        let mut bytes = Vec::new();
        lines.iter().for_each(|line| {
            push_command(&mut bytes, &line.split_whitespace().map(Vec::from).collect::<Vec<_>>())
        });
        bytes
    }

    #[test]
    fn units_are_the_same_wherever_the_stream_is_cut() {
        let parts =
            [&["PING"][..], &["SET a 1"], &["MULTI", "SELECT 2", "INCR b", "EXEC"], &["REPLCONF GETACK *"]];
        let bytes = stream(&parts.concat());
        for cut in 0..bytes.len() {
            let mut batches = Batches::default();
            let mut input = bytes[..cut].to_vec();
            let mut units = batches.next(&mut input, false).expect("units");
            input.extend(&bytes[cut..]);
            units.extend(batches.next(&mut input, false).expect("units"));
            let shapes: Vec<_> =
                units.iter().map(|unit| (unit.commands.len(), unit.bytes as usize)).collect();
            let expected: Vec<_> =
                [0, 1, 2, 0].into_iter().zip(parts.map(|part| stream(part).len())).collect();
            assert_eq!((shapes, input.len()), (expected, 0), "{cut}");
        }
    }

    #[test]
    fn a_command_in_an_envelope_is_applied() {
        let mut input = Vec::new();
        push_command(&mut input, &envelope::seal(&[b"XCFGSET", b"s"]));
        let units = Batches::default().next(&mut input, false).expect("units");
        assert_eq!(units[0].commands, [[b"XCFGSET".to_vec(), b"s".to_vec()]]);
    }

    #[test]
    fn a_batch_is_bounded_but_never_cuts_a_transaction() {
        let many = vec!["INCR a"; BATCH_COMMANDS + 1];
        let mut input = stream(&[&["MULTI"][..], &many, &["EXEC"], &many].concat());
        input.extend(b"*1\r\n:");
        input.extend(b"1\r\n");
        let mut batches = Batches::default();
        let mut next = || batches.next(&mut input, false).map(|units| (units.len(), units[0].commands.len()));
        assert_eq!([next(), next(), next()], [(1, many.len()), (BATCH_COMMANDS, 1), (1, 1)].map(Ok));
        assert!(next().is_err());
    }
}
