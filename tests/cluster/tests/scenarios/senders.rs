//! Scenarios for requests from inside a node, whose terms confirm a leader without a round.

use std::sync::Arc;

use nokv_client::unix_ms;
use nokv_proto::v1::{Run, Sender};
use nokv_raftstore::group::coprocessor::{CoprocessorRows, Evaluator};

use super::tap::same;
use super::*;

/// Replies with the value of the key that is its program.
#[derive(Debug)]
struct Reader;

impl Evaluator for Reader {
    fn run(&self, key: &Bytes, _: u64, mut rows: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)> {
        let value = rows.get(key).ok()?.unwrap_or_default().value;
        Some((rows, value))
    }
}

fn get(ordered: bool) -> Command {
    Command::Get(Get { keys: vec![KEY], ordered, ..Get::default() })
}

fn run(timeless: bool) -> Command {
    Command::Run(Run { key: KEY, program: KEY, timeless, ..Run::default() })
}

impl Lab {
    /// Returns a cluster in which store 1 leads both regions.
    fn led_by_first(stores: u64) -> Result<Self, String> {
        let mut lab =
            Self::with(WorldOptions { stores, evaluator: Some(Arc::new(Reader)), ..WorldOptions::default() });
        lab.lead_at_first()?;
        Ok(lab)
    }

    fn lead_at_first(&mut self) -> Outcome {
        for region in [CONTROL, DATA] {
            if !self.group(1, region).is_some_and(Group::serves) {
                self.client(async move |cluster| cluster.move_leader(region, 1).await)?;
            }
        }
        self.write("0");
        Ok(())
    }

    fn sender(&self, from: u64, request: &Request) -> Option<Sender> {
        self.0.world.store(from)?.terms().sender(request)
    }

    /// Returns whether store 1 serves `request`.
    fn is_served(&mut self, request: Request) -> bool {
        let call = self.0.world.call(1, request);
        matches!(
            self.0.world.wait(call, 30),
            Some(Answer::Values(_) | Answer::TimeRange(_) | Answer::Stamped(_))
        )
    }

    /// A get and a request for a timestamp, with the present terms of store 2.
    fn requests_from_second(&self) -> [Request; 2] {
        [(DATA, get(false)), (CONTROL, Command::Time(Time { count: 1, above: 0 }))].map(
            |(region, command)| {
                let request = self.request(1, region, command);
                Request { sender: self.sender(2, &request), ..request }
            },
        )
    }

    /// Lets the other stores elect leaders and write, while the `minority` stands still, cut off from them.
    fn depose(&mut self, minority: &[u64], stores: u64) {
        for &store in minority {
            for other in (1..=stores).filter(|other| !minority.contains(other)) {
                self.0.world.cut(store, other);
                self.0.world.cut(other, store);
            }
            self.0.world.freeze(store);
        }
        self.write("1");
        minority.iter().for_each(|store| self.0.world.resume(*store));
        assert!(self.group(1, DATA).is_some_and(Group::serves), "store 1 believes that it leads");
    }

    /// Has store 1 run `command` at its own timestamp for store 2, while it reaches no voter.
    fn ask_without_a_round(&mut self, command: Command) -> Result<Option<Answer>, String> {
        self.lead_at_first()?;
        let request = Request { take_timestamps: 2, ..self.request(1, DATA, command) };
        let request = Request { sender: self.sender(2, &request), ..request };
        self.cut_off(1);
        let call = self.0.world.call(1, request);
        let answer = self.0.world.wait(call, 30);
        self.0.world.heal();
        Ok(answer)
    }

    fn shows_rows(&mut self, command: Command) -> Result<bool, String> {
        Ok(matches!(self.ask_without_a_round(command)?, Some(Answer::Stamped(_))))
    }
}

pub fn a_sender_confirms_a_true_leader_and_no_deposed_one() -> Outcome {
    let mut lab = Lab::led_by_first(3)?;
    lab.cut_off(1);
    same(
        "a true leader serves",
        lab.requests_from_second().map(|request| lab.is_served(request)),
        [true; 2],
    )?;
    lab.depose(&[1], 3);
    same(
        "a deposed leader serves",
        lab.requests_from_second().map(|request| lab.is_served(request)),
        [false; 2],
    )
}

pub fn a_sender_and_a_leader_are_no_quorum_of_five() -> Outcome {
    let mut lab = Lab::led_by_first(5)?;
    lab.depose(&[1, 2], 5);
    same(
        "a deposed leader serves",
        lab.requests_from_second().map(|request| lab.is_served(request)),
        [false; 2],
    )
}

/// The copy was made before the election, so it has the old terms for good.
pub fn a_copy_of_a_node_confirms_no_leader() -> Outcome {
    let mut lab = Lab::led_by_first(3)?;
    let requests = lab.requests_from_second().map(|request| {
        let sender = request.sender.map(|sender| Sender { life: sender.life + 1, ..sender });
        Request { sender, ..request }
    });
    lab.depose(&[1], 3);
    same("a deposed leader serves", requests.map(|request| lab.is_served(request)), [false; 2])
}

/// A gateway outlives the store in its process, which starts again and votes.
pub fn a_store_that_has_stopped_confirms_no_leader() -> Outcome {
    let mut lab = Lab::led_by_first(3)?;
    let terms = lab.0.world.store(2).ok_or("no store")?.terms().clone();
    lab.cut_off(1);
    lab.0.world.freeze(1);
    lab.0.world.kill(2);
    lab.0.world.start(2);
    lab.depose(&[1], 3);
    let request = lab.request(1, DATA, get(false));
    same(
        "a deposed leader serves",
        lab.is_served(Request { sender: terms.sender(&request), ..request }),
        false,
    )
}

pub fn a_sender_confirms_no_snapshot_that_begins_after_its_terms() -> Outcome {
    let mut lab = Lab::led_by_first(3)?;
    same("the latest value needs no round", lab.shows_rows(get(true))?, true)?;
    same("a snapshot needs no round", lab.shows_rows(get(false))?, false)
}

pub fn a_sender_confirms_nothing_that_depends_on_a_later_time() -> Outcome {
    let mut lab = Lab::led_by_first(3)?;
    same("a command that uses the time needs no round", lab.shows_rows(run(false))?, false)?;

    let key = Bytes::from_static(b"\x01expires");
    let expires_at = unix_ms(lab.times(1)) + 3000;
    let mutation = Mutation { expires_at, ..put(key.clone(), "1") };
    lab.client(async |cluster| cluster.write(vec![mutation]).await)?;
    let reads = [
        Command::Run(Run { key: key.clone(), program: key.clone(), timeless: true, ..Run::default() }),
        Command::Get(Get { keys: vec![key], ordered: true, ..Get::default() }),
    ];
    for is_alive in [true, false] {
        for read in reads.clone() {
            same("the value is shown without a round", lab.shows_rows(read)?, is_alive)?;
        }
        lab.0.run(3000);
    }
    Ok(())
}
