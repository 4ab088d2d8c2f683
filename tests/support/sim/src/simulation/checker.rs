//! The checks that need the complete history of a simulation run, or access to the stores' internal state.

use nokv_client::Bytes;

use super::client::Client;
use super::{Part, STALL_MS_MAX, Simulation, Violation};
use crate::history::{OpKind, is_linearizable, lists};
use crate::replicas;

/// Simulated milliseconds that the cluster may take to clean up after the last fault. This includes moving
/// all replicas off a store that is still draining.
const CLEANUP_MS: u64 = 120_000;

/// Simulated milliseconds that the cluster may take to correct its wall time estimate once all wall clocks
/// agree.
const CORRECTION_MS: u64 = 10_000;

impl Simulation {
    /// Fails if a store has exited with an error or a client has reported a violation.
    pub(super) fn check(&self) -> Result<(), Violation> {
        let ended = self.clients.world.ended().first().map(|why| ("a store ends", why.clone()));
        ended.or_else(|| self.recorder.observed().violation.take()).map_or(Ok(()), Err)
    }

    pub(super) fn compare(&self) -> Result<(), Violation> {
        replicas::compare(&self.clients.world).map_err(|what| ("replicas differ", what))
    }

    /// Runs after the last fault. Checks liveness, cleanup, replica equality and the client histories.
    pub(super) fn check_final_state(&mut self, has_workload: bool) -> Result<(), Violation> {
        // Wait one store heartbeat, so that stores learn that the disks of the others have free space again.
        self.clients.run(1_200);
        self.within_deadline(|mut client| async move { client.write_key().await })?;

        // Wait for all clients: a write after the final reads would appear to be lost.
        self.wait_until("clients do not finish", STALL_MS_MAX, |simulation| {
            Ok(simulation.clients.is_busy().then(String::new))
        })?;

        // With a short GC lifetime, the stores must resolve abandoned transaction locks on their own.
        // Otherwise readers resolve the locks that they encounter.
        let is_short = self.plan.has(Part::ShortHistory);
        self.wait_until("something is left behind", CLEANUP_MS, |simulation| {
            let world = &simulation.clients.world;
            let left =
                replicas::leftovers(world, is_short).map_err(|what| ("a disk cannot be read", what))?;
            if left.is_some() && !is_short {
                simulation.within_deadline(Client::read_all)?;
                if has_workload {
                    simulation.within_deadline(Client::scan_all)?;
                }
            }
            Ok(left)
        })?;

        self.compare()?;
        self.within_deadline(Client::read_all)?;
        self.check_histories()?;
        self.check_time()
    }

    /// Checks key expiry and the cluster's wall time estimate against the simulator's true time.
    fn check_time(&mut self) -> Result<(), Violation> {
        for lease in self.recorder.observed().leases.values() {
            lease.check_no_return()?;
            lease.check_durations(self.clients.world.outages())?;
        }
        if !self.plan.has(Part::ClockStep) {
            return Ok(());
        }
        self.clients.run(CORRECTION_MS);
        let before = self.clients.world.wall_ms();
        let wall = self.within_deadline(Client::wall_ms)?;
        if wall + 1_000 < before || wall > self.clients.world.wall_ms() + 1_000 {
            return Err(("absolute times are wrong", format!("{wall} while all clocks show {before}")));
        }
        Ok(())
    }

    /// Advances the simulation until the callback `open` reports no remaining problem (`None`). Fails with
    /// `symptom` after `ms` milliseconds.
    pub(super) fn wait_until(
        &mut self,
        symptom: &'static str,
        ms: u64,
        open: impl Fn(&mut Self) -> Result<Option<String>, Violation>,
    ) -> Result<(), Violation> {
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

    fn check_histories(&self) -> Result<(), Violation> {
        let observed = self.recorder.observed();
        if let Some((key, history)) = observed.keys.iter().find(|(_, history)| !is_linearizable(history)) {
            return Err(("a key is not linearizable", format!("key {key}: {history:?}")));
        }
        for get in &observed.gets {
            let missed = (get.version + 1, Bytes::new())..(get.begun_after + 1, Bytes::new());
            let missed = (missed.start < missed.end).then(|| observed.written.range(missed));
            if let Some(write) = missed.into_iter().flatten().find(|((_, key), _)| *key == get.key) {
                return Err((
                    "a get is not ordered against snapshots",
                    format!("{get:?} has missed {write:?}"),
                ));
            }
        }
        lists::check(&observed.lists)
            .map_err(|anomaly| ("transactions are not isolated", anomaly.to_string()))?;
        let is_written = |value: u64| observed.keys.values().flatten().any(|op| op.did == OpKind::Set(value));
        if let Some(invented) = observed
            .feed_changes
            .iter()
            .find(|(change, value)| !observed.written.contains_key(change) && !is_written(**value))
        {
            return Err(("a feed invents a change", format!("{invented:?}")));
        }
        let mut due =
            observed.written.iter().take_while(|((commit, _), _)| *commit <= observed.feed_resolved_ts);
        let missed = due.find(|(change, value)| observed.feed_changes.get(change) != Some(value));
        missed.map_or(Ok(()), |missed| Err(("a feed misses a change", format!("{missed:?}"))))
    }
}
