//! A reader by position, beside the log's own answer: in any order, with windows of any size, while the log
//! grows and is cut; and what readers that read ahead make of damage and of bytes that cannot be read.

use nokv_core::Error;
use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};
use nokv_core::wal::{Log, LogOptions, Next, Position};
use nokv_testkit::Rng;
use nokv_vfs_mem::{FaultFs, MemFs, Op, Rule};

fn payload(i: u64) -> Vec<u8> {
    let len = if i.is_multiple_of(11) { 9000 } else { 40 + i % 50 * 7 };
    vec![i as u8; len as usize]
}

#[test]
fn a_point_reader_returns_the_same_records_as_the_log() {
    for window_bytes in [0, 4096, 20_000, 1 << 20] {
        let log =
            Log::open(MemFs::new(), "log", LogOptions { segment_bytes: 64 << 10, ..LogOptions::default() })
                .unwrap();
        let mut reader = log.point_reader(window_bytes);
        let (mut rng, mut appended, mut positions) =
            (Rng::new(window_bytes as u64), 0, Vec::<(Position, u64)>::new());
        for step in 0..6000 {
            match rng.index(400) {
                0 if positions.len() > 50 => {
                    let keep = positions.len() - rng.index(50);
                    log.truncate_after(keep as u64).unwrap();
                    positions.truncate(keep);
                }
                0..100 => {
                    appended += 1;
                    let index = positions.len() as u64 + 1;
                    positions.push((log.append(&payload(appended), index).unwrap(), appended));
                }
                _ if positions.is_empty() => {}
                // Mostly near the end, sometimes anywhere, sometimes where no record is.
                what => {
                    let reach = if what < 350 { 60 } else { positions.len() };
                    let back = rng.index(reach.min(positions.len()));
                    let (position, i) = positions[positions.len() - 1 - back];
                    assert_eq!(reader.read(position), Ok(&payload(i)[..]), "step {step}, {position}");
                    let beside = Position { offset: position.offset + what as u64 % 24, ..position };
                    assert_eq!(
                        reader.read(beside).map(<[u8]>::to_vec),
                        log.read(beside),
                        "step {step}, {beside}"
                    );
                }
            }
        }
        assert!(positions.last().unwrap().0.segment > 3);
    }
}

/// A log of 300 records in one segment.
fn filled(fs: &FaultFs<MemFs>) -> (Log<FaultFs<MemFs>>, Vec<Position>) {
    let log = Log::open(fs.clone(), "log", LogOptions::default()).unwrap();
    let positions = (1..=300).map(|i| log.append(&payload(i), i).unwrap()).collect();
    (log, positions)
}

#[test]
fn damage_is_reported_each_time_until_it_is_fixed() {
    let fs = FaultFs::new(MemFs::new());
    let (log, positions) = filled(&fs);
    let file = fs.inner().open("log/000000001.wal", OpenMode::ReadWrite).unwrap();
    let (at, mut byte) = (positions[100].offset + 20, [0]);
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_at(&[!byte[0]], at).unwrap();
    let mut reader = log.point_reader(1 << 20);
    for _ in 0..3 {
        assert_eq!(reader.read(positions[99]), Ok(&payload(100)[..]));
        let told = reader.read(positions[100]).map(<[u8]>::len);
        assert!(
            matches!(told, Err(Error::Corrupt { offset, .. }) if offset == positions[100].offset),
            "{told:?}"
        );
        assert_eq!(reader.read(positions[101]), Ok(&payload(102)[..]));
    }
    file.write_at(&byte, at).unwrap();
    assert_eq!(reader.read(positions[100]), Ok(&payload(101)[..]));
}

#[test]
fn bytes_that_cannot_be_read_cost_their_record_and_no_other() {
    let fs = FaultFs::new(MemFs::new());
    let (log, positions) = filled(&fs);
    // The first and the last byte of a long record and of a short one.
    for (bad, byte) in [(110, 0), (110, 9007), (150, 0), (150, 47)] {
        let at = positions[bad - 1].offset + byte;
        let fails =
            |told: Result<(), Error>| assert!(matches!(told, Err(Error::Io { .. })), "{bad}: {told:?}");
        let mut in_order = log.reader();
        for window_bytes in [0, 4096, 20_000, 1 << 20] {
            fs.add_rule(Rule::new(Op::Read, IoErrorKind::Other).bytes(at..at + 1).sticky());
            let mut reader = log.point_reader(window_bytes);
            for _ in 0..2 {
                for (i, position) in (1..).zip(&positions) {
                    if i == bad as u64 {
                        fails(reader.read(*position).map(|_| ()));
                        fails(log.read(*position).map(|_| ()));
                    } else {
                        assert_eq!(reader.read(*position), Ok(&payload(i)[..]), "{bad}, {i}");
                        assert_eq!(log.read(*position), Ok(payload(i)), "{bad}, {i}");
                    }
                }
            }
            while in_order.last_position() != Some(positions[bad - 2]) {
                assert!(matches!(in_order.next(), Ok(Next::Record(_))), "{bad}");
            }
            fails(in_order.next().map(|_| ()));
            fs.clear();
            assert_eq!(reader.read(positions[bad - 1]), Ok(&payload(bad as u64)[..]), "{bad}");
        }
        for (i, position) in (1..).zip(&positions).skip(bad - 1) {
            let Ok(Next::Record(record)) = in_order.next() else { panic!("{bad}: {i} is missing") };
            assert_eq!((record.position, record.payload), (*position, &payload(i)[..]));
        }
    }
}

#[test]
fn a_point_reader_cannot_read_a_removed_segment() {
    let log = Log::open(MemFs::new(), "log", LogOptions { segment_bytes: 64 << 10, ..LogOptions::default() })
        .unwrap();
    let old = log.append(b"old", 1).unwrap();
    log.rotate().unwrap();
    let new = log.append(b"new", 2).unwrap();
    let mut reader = log.point_reader(4096);
    assert_eq!(reader.read(old), Ok(&b"old"[..]));
    log.release_below(2).unwrap();
    assert!(matches!(reader.read(old), Err(Error::InvalidArgument(_))));
    assert_eq!(reader.read(new), Ok(&b"new"[..]));
    // Segment 1 again, with another record in the same place.
    log.truncate_after(0).unwrap();
    assert!(matches!(reader.read(new), Err(Error::InvalidArgument(_))));
    assert_eq!(log.append(b"now", 1), Ok(old));
    assert_eq!(reader.read(old), Ok(&b"now"[..]));
}
