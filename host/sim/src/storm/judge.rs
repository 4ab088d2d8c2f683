//! The oracles that need the whole storm, or a look into the stores.

use super::client::Client;
use super::{Part, STANDSTILL_MS, Storm, Wrong};
use crate::history::{Did, is_linearizable, lists};
use crate::replicas;

/// After so long, all is tidy. An operator may have left a store that gives everything away.
const TIDY_MS: u64 = 120_000;

/// Absolute times are right so long after the wall clocks agree.
const CORRECTION_MS: u64 = 10_000;

impl Storm {
    /// What stores and clients have noticed by themselves.
    pub(super) fn check(&self) -> Result<(), Wrong> {
        let ended = self.clients.world.ended().first().map(|why| ("a store ends", why.clone()));
        ended.or_else(|| self.notes.seen().wrong.take()).map_or(Ok(()), Err)
    }

    pub(super) fn compare(&self) -> Result<(), Wrong> {
        replicas::compare(&self.clients.world).map_err(|what| ("replicas differ", what))
    }

    /// After the last fault: all goes on, and nothing is missing or too much.
    pub(super) fn judge(&mut self, has_guests: bool) -> Result<(), Wrong> {
        // Stores tell each other within a beat that their disks have room again.
        self.clients.run(1_200);
        self.in_time(|mut client| async move { client.write_key().await })?;
        // What clients did after the last reads would look lost.
        self.wait_until("clients do not finish", STANDSTILL_MS, |storm| {
            Ok(storm.clients.is_busy().then(String::new))
        })?;
        // With a short history the stores have to clean up alone. Else readers resolve the locks that they meet.
        let world = &self.clients.world;
        let is_short = self.plan.has(Part::ShortHistory);
        let sweeps = is_short && world.running().all(|store| store.level() >= 2);
        if is_short && !sweeps {
            self.upgrade_all();
        }
        self.wait_until("something is left behind", TIDY_MS, |storm| {
            let world = &storm.clients.world;
            let left =
                replicas::left_behind(world, is_short).map_err(|what| ("a disk cannot be read", what))?;
            if left.is_some() && !is_short {
                storm.in_time(Client::read_all)?;
                if has_guests {
                    storm.in_time(Client::scan_all)?;
                }
            }
            Ok(left)
        })?;
        self.compare()?;
        self.in_time(Client::read_all)?;
        self.judge_histories()?;
        self.judge_time()
    }

    /// Expiry and absolute times, against true time. Older builds make no promise about either.
    fn judge_time(&mut self) -> Result<(), Wrong> {
        let keeps_time = !self.plan.has(Part::OldBuilds);
        for lease in self.notes.seen().leases.values() {
            lease.check_no_return()?;
            if keeps_time {
                lease.check_durations(self.clients.world.outages())?;
            }
        }
        if !keeps_time || !self.plan.has(Part::ClockStep) {
            return Ok(());
        }
        self.clients.run(CORRECTION_MS);
        let before = self.clients.world.wall_ms();
        let wall = self.in_time(Client::wall_ms)?;
        if wall + 1_000 < before || wall > self.clients.world.wall_ms() + 1_000 {
            return Err(("absolute times are wrong", format!("{wall} while all clocks show {before}")));
        }
        Ok(())
    }

    fn upgrade_all(&mut self) {
        for store in 1..=self.stores {
            self.clients.world.upgrade(store);
            self.clients.world.kill(store);
            self.clients.world.start(store);
        }
    }

    /// Lets time pass until `open` finds nothing.
    fn wait_until(
        &mut self,
        symptom: &'static str,
        ms: u64,
        open: impl Fn(&mut Self) -> Result<Option<String>, Wrong>,
    ) -> Result<(), Wrong> {
        let since = self.clients.world.time();
        while let Some(what) = open(self)? {
            let waited_ms = self.clients.world.time() - since;
            if waited_ms > ms {
                return Err((symptom, what));
            }
            self.clients.run(470 + waited_ms / 8);
            self.check()?;
        }
        Ok(())
    }

    fn judge_histories(&self) -> Result<(), Wrong> {
        let seen = self.notes.seen();
        if let Some((key, history)) = seen.keys.iter().find(|(_, history)| !is_linearizable(history)) {
            return Err(("a key is not linearizable", format!("key {key}: {history:?}")));
        }
        lists::check(&seen.lists)
            .map_err(|anomaly| ("transactions are not isolated", anomaly.to_string()))?;
        let is_written = |value: u64| seen.keys.values().flatten().any(|op| op.did == Did::Set(value));
        if let Some(invented) =
            seen.fed.iter().find(|(change, value)| !seen.written.contains_key(change) && !is_written(**value))
        {
            return Err(("a feed invents a change", format!("{invented:?}")));
        }
        let mut due = seen.written.iter().take_while(|((commit, _), _)| *commit <= seen.fed_to);
        let missed = due.find(|(change, value)| seen.fed.get(change) != Some(value));
        missed.map_or(Ok(()), |missed| Err(("a feed misses a change", format!("{missed:?}"))))
    }
}
