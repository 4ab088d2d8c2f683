//! A stream with a group beside a model, and what its rows have to say about each other.

use std::collections::BTreeMap;

use nokv_core::formats::redis::Kind;
use nokv_core::formats::redis::stream::{Consumer as ConsumerRow, Group as GroupRow, Pending as PendingRow};
use nokv_testkit::Rng;
use nokv_vfs_mem::MemFs;

use super::groups::{self, Group};
use super::*;
use crate::testing::keyspace;

#[derive(Default)]
struct Model {
    entries: BTreeMap<Id, u64>,
    /// Ids that the group gave and nobody acknowledged: to whom, and how often.
    pending: BTreeMap<Id, (String, u64)>,
    given: Id,
    last: Id,
    added: u64,
}

struct Pair {
    keys: Keyspace,
    model: Model,
}

const KEY: &[u8] = b"stream";
const NAMES: [&str; 3] = ["a", "b", "longer"];

fn id(ms: u64) -> Id {
    Id { ms, seq: 0 }
}

impl Pair {
    fn new() -> Self {
        let mut pair = Self { keys: keyspace(&MemFs::new()), model: Model::default() };
        pair.change(|keys, of| {
            let mut group = groups::create(of, b"g", Id::MIN, None)?;
            groups::save(keys, of, &mut group)
        });
        pair
    }

    fn change<T>(&mut self, change: impl FnOnce(&mut Keyspace, &mut Collection<'_>) -> Answer<T>) -> T {
        self.keys.begin(1_000);
        let mut of = self.keys.collection_or_new(0, KEY, Kind::Stream).expect("a stream");
        let changed = change(&mut self.keys, &mut of).expect("a change");
        self.keys.save(&of).expect("a head");
        self.keys.commit().expect("a commit");
        changed
    }

    fn in_group<T>(
        &mut self,
        change: impl FnOnce(&mut Keyspace, &mut Collection<'_>, &mut Group) -> Answer<T>,
    ) -> T {
        self.change(|keys, of| {
            let mut group = groups::find(keys, of, b"g")?.expect("the group");
            let changed = change(keys, of, &mut group)?;
            groups::save(keys, of, &mut group)?;
            Ok(changed)
        })
    }

    fn add(&mut self, id: Id) {
        self.model.entries.insert(id, id.ms);
        (self.model.last, self.model.added) = (id, self.model.added + 1);
        self.change(|keys, of| {
            add(keys, of, id, &[b"field", id.ms.to_string().as_bytes()]);
            Ok(())
        });
    }

    fn delete(&mut self, ids: &[Id]) {
        let there = ids.iter().filter(|id| self.model.entries.remove(id).is_some()).count();
        assert_eq!(self.change(|keys, of| delete(keys, of, ids)), there as u64);
    }

    fn trim(&mut self, how: Trim) {
        let trimmed = self.change(|keys, of| trim(keys, of, how));
        let goes = match how.leave {
            Leave::Last(left) => (self.model.entries.len() as u64).saturating_sub(left),
            Leave::From(id) => self.model.entries.range(..id).count() as u64,
        };
        match how.nodes {
            None => assert_eq!(trimmed, goes),
            Some(node) => {
                assert!(trimmed <= goes && (how.limit == 0 || trimmed <= how.limit));
                assert!(how.limit != 0 || goes - trimmed < node, "{trimmed} of {goes}");
            }
        }
        for _ in 0..trimmed {
            self.model.entries.pop_first();
        }
    }

    fn give(&mut self, to: &str, ids: &[Id]) {
        self.in_group(|keys, of, group| {
            let mut consumer = match groups::consumer(keys, of, group, to.as_bytes())? {
                Some(consumer) => consumer,
                None => groups::create_consumer(group, to.as_bytes(), 1)?,
            };
            for id in ids {
                let before = groups::pending(keys, of, group, *id)?;
                let times = before.as_ref().map_or(0, |before| before.deliveries) + 1;
                groups::give(keys, of, group, (before.as_ref(), &mut consumer), (*id, 1, times))?;
            }
            groups::save_consumer(keys, of, group, &consumer);
            Ok(())
        });
        for id in ids {
            let times = self.model.pending.get(id).map_or(0, |(_, times)| *times) + 1;
            self.model.pending.insert(*id, (to.to_owned(), times));
        }
    }

    fn acknowledge(&mut self, ids: &[Id]) {
        self.in_group(|keys, of, group| {
            for id in ids {
                if let Some(pending) = groups::pending(keys, of, group, *id)? {
                    groups::acknowledge(keys, of, group, &pending)?;
                }
            }
            Ok(())
        });
        ids.iter().for_each(|id| drop(self.model.pending.remove(id)));
    }

    fn delete_consumer(&mut self, name: &str) {
        self.in_group(|keys, of, group| match groups::consumer(keys, of, group, name.as_bytes())? {
            Some(consumer) => groups::delete_consumer(keys, of, group, &consumer),
            None => Ok(()),
        });
        self.model.pending.retain(|_, (consumer, _)| consumer != name);
    }

    /// All rows of the stream: each says what the model does, and they agree.
    fn check(&mut self) {
        self.keys.begin(1_000);
        let of = self.keys.collection(0, KEY, Kind::Stream).expect("a stream").expect("a stream");
        let scan = self.keys.txn().scan(Table::Elements, &of.element(&[]), Some(&of.end()), false);
        let mut cursor = scan.expect("a cursor");
        let (mut entries, mut pending, mut owned) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        let (mut group, mut consumers) = (None, BTreeMap::new());
        while cursor.advance().expect("a row") {
            let value = cursor.entry().expect("an entry").value;
            match Part::decode(part_of(cursor.key())).expect("a part") {
                Part::Entry(id) => {
                    let fields: Vec<_> =
                        Fields::of(&value).map(|field| field.expect("a field").to_vec()).collect();
                    assert_eq!(fields, [b"field".to_vec(), id.ms.to_string().into_bytes()]);
                    entries.push(id);
                }
                Part::Group(name) => {
                    assert_eq!((name, group), (&b"g"[..], None));
                    group = Some(GroupRow::decode(&value).expect("a group"));
                }
                Part::Consumer(_, name) => {
                    let name = String::from_utf8_lossy(name).into_owned();
                    consumers.insert(name, ConsumerRow::decode(&value).expect("a consumer"));
                }
                Part::Pending(_, id) => {
                    let row = PendingRow::decode(&value).expect("a pending entry");
                    let name = String::from_utf8_lossy(row.consumer).into_owned();
                    pending.insert(id, (name, row.deliveries));
                }
                Part::Owned(_, consumer, id) => drop(owned.insert(id, consumer)),
            }
        }
        let (group, model) = (group.expect("the group"), &self.model);
        assert!(entries.iter().eq(model.entries.keys()));
        assert_eq!(of.head.count, entries.len() as u64);
        assert_eq!(of.stream.first, entries.first().copied().unwrap_or_default());
        assert_eq!((of.stream.last, of.stream.added), (model.last, model.added));
        assert_eq!(pending, model.pending);
        assert_eq!(group.pending, pending.len() as u64);
        assert_eq!(group.lowest, pending.keys().next().copied().unwrap_or_default());
        assert_eq!(group.consumers, consumers.len() as u64);
        assert!(owned.iter().eq(pending.iter().map(|(id, (name, _))| (id, &consumers[name].number))));
        for (name, row) in &consumers {
            let own = pending.values().filter(|(consumer, _)| consumer == name).count();
            assert_eq!(row.pending, own as u64, "{name}");
        }
    }
}

#[test]
fn stream_matches_its_model() {
    for seed in 0..4 {
        let (mut pair, mut rng) = (Pair::new(), Rng::new(seed));
        let (mut next, mut given) = (1, 0);
        for step in 0..500 {
            let near = |rng: &mut Rng| id(next - rng.below(next.min(60)));
            match rng.below(10) {
                0..=3 => {
                    for _ in 0..=rng.below(20) {
                        next += 1 + rng.below(2);
                        pair.add(id(next));
                    }
                }
                4 => {
                    let ids: Vec<_> = (0..=rng.below(4)).map(|_| near(&mut rng)).collect();
                    pair.delete(&ids);
                }
                5 => {
                    let leave = match rng.below(3) {
                        0 => Leave::From(near(&mut rng)),
                        _ => Leave::Last(30 + rng.below(60)),
                    };
                    let nodes = (rng.below(2) == 0).then(|| 1 + rng.below(12));
                    let limit = if nodes.is_some() { rng.below(3) * 10 } else { 0 };
                    pair.trim(Trim { leave, nodes, limit });
                }
                6 | 7 => {
                    let to = NAMES[rng.below(3) as usize];
                    let from = if rng.below(4) == 0 { near(&mut rng) } else { pair.model.given };
                    let behind = pair.model.entries.range(from..).skip_while(|(id, _)| **id == from);
                    let ids: Vec<_> = behind.map(|(id, _)| *id).take(1 + rng.below(40) as usize).collect();
                    pair.model.given = ids.last().copied().unwrap_or(from);
                    pair.give(to, &ids);
                    given += ids.len();
                }
                8 => {
                    let skip = if rng.below(2) == 0 { 0 } else { rng.below(10) as usize };
                    let ids = pair.model.pending.keys().skip(skip).take(rng.below(50) as usize);
                    let ids: Vec<_> = ids.copied().collect();
                    pair.acknowledge(&ids);
                }
                _ if rng.below(5) == 0 => pair.delete_consumer(NAMES[rng.below(3) as usize]),
                _ => {}
            }
            if step % 10 == 0 {
                pair.check();
            }
        }
        pair.check();
        assert!(pair.model.added > 1_000 && given > 500, "{} {given}", pair.model.added);
    }
}

/// A group that goes, few rows or many, leaves none; nor does the stream.
#[test]
fn stream_deletions_leave_no_rows() {
    for count in [3, 100] {
        let mut pair = Pair::new();
        let ids: Vec<_> = (1..=count).map(id).collect();
        ids.iter().for_each(|id| pair.add(*id));
        pair.give("a", &ids);
        pair.check();
        let rows = |pair: &mut Pair| {
            pair.keys.begin(1_000);
            let mut cursor = pair.keys.txn().scan(Table::Elements, &[], None, false).expect("a cursor");
            let mut rows = 0;
            while cursor.advance().expect("a row") {
                rows += 1;
            }
            rows
        };
        assert_eq!(rows(&mut pair), 3 * count + 2);
        pair.change(|keys, of| {
            let group = groups::find(keys, of, b"g")?.expect("the group");
            groups::destroy(keys, of, &group)
        });
        assert_eq!(rows(&mut pair), count);
        pair.keys.begin(1_000);
        let slot = pair.keys.slot(0, KEY).expect("a slot");
        assert!(pair.keys.remove(&slot).expect("a delete"));
        pair.keys.commit().expect("a commit");
        assert_eq!(rows(&mut pair), 0);
    }
}
