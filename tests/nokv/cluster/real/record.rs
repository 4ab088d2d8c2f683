//! The operations on the keys of one round, and their history. Each round has new keys, which keeps lists
//! short.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_sim::Rng;
use nokv_sim::history::lists::{self, End, Step, Txn};
use nokv_sim::history::{Op, OpKind, is_linearizable};
use parking_lot::Mutex;

use super::clients::{Answer, Failure, SLOTS, Session, list_name};
use super::sandbox::Sandbox;

/// Keys that are only set, deleted and read.
const REGISTERS: usize = 3;

/// Operations that were answered, refused, and left unknown, by kind of client.
pub type Stats = BTreeMap<&'static str, [u64; 3]>;

pub struct Record {
    round: u64,
    sandbox: Arc<Sandbox>,
    stats: Arc<Mutex<Stats>>,
    /// Gives both times and unique values.
    counter: AtomicU64,
    registers: [Mutex<Vec<Op>>; REGISTERS],
    txns: Mutex<Vec<Txn>>,
}

impl Record {
    pub fn new(round: u64, sandbox: Arc<Sandbox>, stats: Arc<Mutex<Stats>>) -> Self {
        Self {
            round,
            sandbox,
            stats,
            counter: 1.into(),
            registers: Default::default(),
            txns: Mutex::default(),
        }
    }

    fn next(&self) -> u64 {
        self.counter.fetch_add(1, Ordering::SeqCst)
    }

    fn register_name(&self, register: usize) -> String {
        format!("{}/register/{}", (self.round + 3 * register as u64) % SLOTS, self.round)
    }

    /// The names of all its keys.
    pub fn names(&self, session: &dyn Session) -> Vec<String> {
        let lists = (0..session.lists()).map(|list| list_name(self.round, list));
        lists.chain((0..REGISTERS).map(|register| self.register_name(register))).collect()
    }

    fn count<T>(&self, session: &dyn Session, begun: u64, answer: Answer<T>) -> Result<T, String> {
        let (column, answer) = match answer {
            Ok(answer) => (0, Ok(answer)),
            Err(Failure::Refused(why)) => (1, Err(format!("refused: {why}"))),
            Err(Failure::Unknown(why)) => (2, Err(format!("unknown: {why}"))),
        };
        let (kind, said) = (session.kind(), answer.as_ref().err().map_or("answered", String::as_str));
        self.stats.lock().entry(kind).or_default()[column] += 1;
        self.sandbox.note("clients", &format!("round {} begun {begun} {kind} {said}", self.round));
        answer
    }

    fn get(&self, session: &mut dyn Session, register: usize) -> Result<(), String> {
        let begun = self.next();
        let answer = session.get(&self.register_name(register));
        let ended = Some(self.next());
        let found = self.count(session, begun, answer)?;
        let did = OpKind::Found(if found.is_empty() { 0 } else { found.parse().expect(&found) });
        self.registers[register].lock().push(Op { did, begun, ended });
        Ok(())
    }

    /// The value 0 deletes.
    fn set(&self, session: &mut dyn Session, register: usize, value: u64) -> Result<(), String> {
        let begun = self.next();
        let answer = session.set(&self.register_name(register), (value != 0).then(|| value.to_string()));
        if !matches!(answer, Err(Failure::Refused(_))) {
            let ended = answer.is_ok().then(|| self.next());
            self.registers[register].lock().push(Op { did: OpKind::Set(value), begun, ended });
        }
        self.count(session, begun, answer)
    }

    fn transact(&self, session: &mut dyn Session, plan: impl Iterator<Item = Step>) -> Result<(), String> {
        let (begun, mut steps) = (self.next(), Vec::new());
        let answer = session.transact(self.round, &plan.collect::<Vec<_>>(), &mut steps);
        let end = match answer {
            Ok(()) => End::Committed(self.next()),
            Err(Failure::Refused(_)) => End::Aborted,
            Err(Failure::Unknown(_)) => End::Unknown,
        };
        self.txns.lock().push(Txn { steps, begun, end });
        self.count(session, begun, answer)
    }

    /// Some operation. It may fail.
    pub fn draw(&self, session: &mut dyn Session, rng: &mut Rng) {
        let (register, lists) = (rng.below(REGISTERS as u64) as usize, session.lists());
        let _ = match rng.below(20) {
            0 => self.set(session, register, 0),
            1..5 => self.set(session, register, self.next()),
            5..12 => self.get(session, register),
            _ => {
                let plan = (0..=rng.below(4)).map(|_| match (rng.below(lists), rng.chance(500)) {
                    (key, true) => Step::Append { key, value: self.next() },
                    (key, false) => Step::Read { key, list: Vec::new() },
                });
                self.transact(session, plan)
            }
        };
    }

    pub fn append(&self, session: &mut dyn Session, key: u64) -> Result<(), String> {
        self.transact(session, [Step::Append { key, value: self.next() }].into_iter())
    }

    pub fn read_all(&self, session: &mut dyn Session) -> Result<(), String> {
        (0..REGISTERS).try_for_each(|register| self.get(session, register))?;
        let plan = (0..session.lists()).map(|key| Step::Read { key, list: Vec::new() });
        self.transact(session, plan)
    }

    pub fn check(&self) {
        let txns = self.txns.lock();
        if let Err(anomaly) = lists::check(&txns) {
            txns.iter().for_each(|txn| self.sandbox.note("history", &format!("{txn:?}")));
            panic!("the lists of round {}: {anomaly}", self.round);
        }
        for (register, ops) in self.registers.iter().map(Mutex::lock).enumerate() {
            assert!(is_linearizable(&ops), "{} is not linearizable: {ops:?}", self.register_name(register));
        }
    }
}
