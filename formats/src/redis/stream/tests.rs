use super::super::{HEAD_BYTES, Head};
use super::*;
use alloc::vec;
use proptest::prelude::*;

fn id() -> impl Strategy<Value = Id> {
    prop_oneof![
        any::<(u64, u64)>().prop_map(|(ms, seq)| Id { ms, seq }),
        prop::sample::select(vec![Id::MIN, Id::MAX, Id { ms: 1, seq: u64::MAX }, Id { ms: 2, seq: 0 }]),
    ]
}

fn number() -> impl Strategy<Value = Option<u64>> {
    prop::option::of(0..=i64::MAX as u64)
}

proptest! {
    #[test]
    fn a_state_reads_back_behind_its_head(ids in [id(), id(), id()], added: u64, groups: u64, next_group: u64) {
        let [last, first, highest_deleted] = ids;
        let state = State { last, first, highest_deleted, added, groups, next_group };
        let head = Head { collection: 3, count: 9, longest: 7, flags: 0, ends: None, bytes: None };
        let mut value = Vec::new();
        head.encode(&mut value);
        state.encode(&mut value);
        prop_assert_eq!(value.len(), HEAD_BYTES + State::BYTES);
        prop_assert_eq!(State::of_value(&value), Ok(state));
        prop_assert_eq!(Head::decode(&value), Ok(head));
        value.pop();
        prop_assert!(State::of_value(&value).is_err());
        prop_assert!(Head::decode(&value).is_err());
    }

    #[test]
    fn rows_read_back(ids in [id(), id()], read in number(), active in number(), n: [u64; 5], name: Vec<u8>) {
        let [number, pending, consumers, next_consumer, seen] = n;
        let group = Group { number, last: ids[0], read, pending, lowest: ids[1], consumers, next_consumer };
        prop_assert_eq!(Group::decode(&group.to_bytes()), Ok(group));
        let consumer = Consumer { number, seen, active, pending };
        prop_assert_eq!(Consumer::decode(&consumer.to_bytes()), Ok(consumer));
        let pending = Pending { delivered: seen, deliveries: pending, consumer: &name };
        let stored = pending.to_bytes();
        prop_assert_eq!(Pending::decode(&stored), Ok(pending));
    }

    #[test]
    fn entries_read_back(fields: Vec<Vec<u8>>) {
        let mut entry = Vec::new();
        fields.iter().for_each(|field| push_field(&mut entry, field));
        let read: Result<Vec<&[u8]>, Malformed> = Fields::of(&entry).collect();
        prop_assert_eq!(read, Ok(fields.iter().map(Vec::as_slice).collect()));
    }

    #[test]
    fn parts_read_back_and_sort_as_ids_do(a in id(), b in id(), group: u64, consumer: u64, name: Vec<u8>) {
        let parts = [
            (entry_part(a).to_vec(), Part::Entry(a)),
            (group_part(&name), Part::Group(&name)),
            (consumer_part(group, &name), Part::Consumer(group, &name)),
            (pending_part(group, a), Part::Pending(group, a)),
            (owned_part(group, consumer, a), Part::Owned(group, consumer, a)),
        ];
        for (part, meaning) in &parts {
            prop_assert_eq!(Part::decode(part), Ok(*meaning));
        }
        prop_assert_eq!(entry_part(a).cmp(&entry_part(b)), a.cmp(&b));
        prop_assert!(group_part(&name)[..] < GROUPS_END[..] && GROUPS_END[..] <= of_group(group)[..]);
    }

    #[test]
    fn ids_have_neighbours(id in id()) {
        prop_assert!(id.next().is_none_or(|next| next > id && next.previous() == Some(id)));
        prop_assert!(id.previous().is_none_or(|before| before < id && before.next() == Some(id)));
        prop_assert_eq!(id.next().is_none(), id == Id::MAX);
        prop_assert_eq!(id.previous().is_none(), id == Id::MIN);
    }

    #[test]
    fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>) {
        let _ = State::of_value(&bytes);
        let _ = Group::decode(&bytes);
        let _ = Consumer::decode(&bytes);
        let _ = Pending::decode(&bytes);
        let _ = Part::decode(&bytes);
        prop_assert!(Fields::of(&bytes).count() <= bytes.len());
    }
}

#[test]
fn a_stream_matches_the_golden_bytes() {
    let id = |ms, seq| Id { ms, seq };
    let mut entry = Vec::new();
    push_field(&mut entry, b"ab");
    push_field(&mut entry, b"");
    assert_eq!(entry, [2, b'a', b'b', 0]);
    assert_eq!(entry_part(id(1, 2)), [0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2]);
    assert_eq!(group_part(b"g"), [1, b'g']);
    assert_eq!(consumer_part(1, b"c"), [2, 0, 0, 0, 0, 0, 0, 0, 1, 0, b'c']);
    let group = Group {
        number: 1,
        last: id(2, 3),
        read: None,
        pending: 4,
        lowest: id(5, 6),
        consumers: 7,
        next_consumer: 8,
    };
    let golden: &[&[u8]] = &[
        &[1, 0, 0, 0, 0, 0, 0, 0],                         // number
        &[2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0], // last
        &[255; 8],                                         // read: unknown
        &[4, 0, 0, 0, 0, 0, 0, 0],                         // pending
        &[5, 0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0], // lowest
        &[7, 0, 0, 0, 0, 0, 0, 0],                         // consumers
        &[8, 0, 0, 0, 0, 0, 0, 0],                         // next consumer
    ];
    assert_eq!(group.to_bytes(), golden.concat());
    assert!(Group::decode(&group.to_bytes()[1..]).is_err());
    let mut damaged = group.to_bytes();
    damaged[24] = 0;
    assert!(Group::decode(&damaged).is_err(), "a number of entries below -1");
}
