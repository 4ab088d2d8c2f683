//! Scenarios for gets whose leader fetches their timestamp from the control region's leader.

use nokv_proto::v1::{Stamped, stamped};

use super::tap::same;
use super::*;

/// The store that leads the control region, and the one that leads the data.
const ORACLE: u64 = 1;
const LEADER: u64 = 2;
/// Longer than a get waits for its timestamp.
const WAIT_MS: u64 = 1000;

impl Lab {
    fn lead_apart(&mut self) -> Outcome {
        for (region, store) in [(CONTROL, ORACLE), (DATA, LEADER)] {
            if !self.group(store, region).is_some_and(Group::serves) {
                self.client(async move |cluster| cluster.move_leader(region, store).await)?;
            }
        }
        // A heartbeat tells the stores who leads the control region.
        self.0.run(1500);
        Ok(())
    }

    fn with_leaders_apart() -> Result<Self, String> {
        let mut lab = Self::with(WorldOptions::default());
        lab.lead_apart()?;
        lab.write("0");
        Ok(lab)
    }

    fn ask_for_a_snapshot(&mut self) -> nokv_sim::Call {
        let get = Command::Get(Get { keys: vec![KEY], ..Get::default() });
        let request = Request { take_timestamps: 1, ..self.request(LEADER, DATA, get) };
        self.0.world.call(LEADER, request)
    }

    /// Returns the value that [`LEADER`] shows, or `None` if it shows none.
    fn read_with_fetched_timestamp(&mut self) -> Option<Bytes> {
        let call = self.ask_for_a_snapshot();
        match self.0.world.wait(call, WAIT_MS)? {
            Answer::Stamped(Stamped { result: Some(stamped::Result::Values(found)), .. }) => {
                Some(found.values[0].value.clone())
            }
            _ => None,
        }
    }

    fn cut_both_ways(&mut self, one: u64, other: u64) {
        self.0.world.cut(one, other);
        self.0.world.cut(other, one);
    }
}

pub fn one_exchange_fetches_a_timestamp_and_confirms_both_leaders() -> Outcome {
    let mut lab = Lab::with_leaders_apart()?;
    lab.0.world.delay_messages(20);
    let before_ms = lab.0.world.time();
    same("the value", lab.read_with_fetched_timestamp(), Some("0".into()))?;
    same("round trips", (lab.0.world.time() - before_ms) / 40, 1)
}

pub fn a_deposed_leader_shows_nothing_at_a_fetched_timestamp() -> Outcome {
    let mut lab = Lab::with_leaders_apart()?;
    lab.cut_off(LEADER);
    lab.0.world.freeze(LEADER);
    lab.write("1");

    // Only the question and its answer pass: the leader hears of no later term before it evaluates the get.
    lab.0.world.heal();
    lab.cut_both_ways(LEADER, 3);
    lab.0.world.resume(LEADER);
    same("the store believes that it leads", lab.group(LEADER, DATA).is_some_and(Group::serves), true)?;
    same("the value", lab.read_with_fetched_timestamp(), None)
}

pub fn a_get_returns_to_its_client_if_its_leader_cannot_reach_the_oracle() -> Outcome {
    let mut lab = Lab::with_leaders_apart()?;
    lab.cut_both_ways(LEADER, ORACLE);
    let call = lab.ask_for_a_snapshot();
    same("it is refused", matches!(lab.0.world.wait(call, WAIT_MS), Some(Answer::Refusal(_))), true)?;
    let value = lab.client(async |cluster| cluster.get(KEY).await)?;
    same("the client's value", value.map(|found| found.value), Some("0".into()))
}

pub fn a_get_takes_no_timestamp_that_an_earlier_run_has_fetched() -> Outcome {
    const DELAY_MS: u64 = 20_000;
    let mut lab = Lab::with_leaders_apart()?;
    let restart = |lab: &mut Lab| {
        lab.0.world.restart_with_batches_in_flight(LEADER);
        lab.0.run(3000);
        lab.lead_apart()
    };

    // The answer to the first question of one run stays in the network.
    restart(&mut lab)?;
    lab.write("0");
    lab.0.world.freeze(ORACLE);
    lab.ask_for_a_snapshot();
    // The frozen store gets the question again after 50 ms.
    lab.0.world.run(45);
    lab.0.world.delay_messages(DELAY_MS);
    let arrival_ms = lab.0.world.time() + DELAY_MS;
    lab.0.world.resume(ORACLE);
    lab.0.world.run(20);
    lab.0.world.delay_messages(0);

    // It arrives while the first question of the next run is open.
    restart(&mut lab)?;
    lab.write("1");
    let left_ms = arrival_ms - lab.0.world.time();
    lab.0.run(left_ms - 50);
    lab.0.world.cut(LEADER, ORACLE);
    same("the value", lab.read_with_fetched_timestamp(), None)
}
