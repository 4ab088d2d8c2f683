//! A log that runs asks the allocator for nothing: neither an append nor a read, whichever way it reads.

use nokv_db::StdFs;
use nokv_db::core::wal::{Log, LogOptions, Next};

use crate::alone;
use crate::counting::asked_by;

#[test]
fn an_append_and_a_read_allocate_nothing() {
    let _alone = alone();
    for (fs, len) in [StdFs::new(), StdFs::without_maps()]
        .into_iter()
        .flat_map(|fs| [0, 16, 1024, 100_000].map(|len| (fs, len)))
    {
        let dir = tempfile::tempdir().unwrap();
        let options = LogOptions { segment_bytes: 32 << 20, ..LogOptions::default() };
        let log = Log::open(fs, dir.path().join("log").to_str().unwrap(), options).unwrap();
        let payload = vec![7; len];
        // The first half gets the buffers their size.
        let half = ((1 << 20) / (len + 16)).clamp(20, 10_000);
        let mut positions = Vec::with_capacity(2 * half);
        let mut append = || (0..half).for_each(|_| positions.push(log.append(&payload, 0).unwrap()));
        append();
        let (calls, bytes, ()) = asked_by(append);
        assert_eq!((calls, bytes), (0, 0), "appends of {len} bytes");

        let mut near = log.point_reader(16 << 20);
        let mut read_near = || {
            for position in &positions {
                assert_eq!(near.read(*position).unwrap().len(), len);
            }
        };
        read_near();
        let (calls, bytes, ()) = asked_by(read_near);
        assert_eq!((calls, bytes), (0, 0), "reads of {len} bytes by a reader of its own");

        let (mut out, mut reader) = (Vec::new(), log.reader());
        let mut read = |positions: &[_]| {
            for position in positions {
                log.read_into(*position, &mut out).unwrap();
                assert_eq!(out.len(), len);
                let Ok(Next::Record(record)) = reader.next() else { panic!("a record is missing") };
                assert_eq!((record.position, record.payload.len()), (*position, len));
            }
        };
        read(&positions[..half]);
        let (calls, bytes, ()) = asked_by(|| read(&positions[half..]));
        assert_eq!((calls, bytes), (0, 0), "reads of {len} bytes");
    }
}
