//! The library reads the Redis server's chunked strings as whole values.

use nokv_core::formats::redis::{FAMILY_ELEMENTS, Head, chunked, collection_prefix};
use nokv_core::formats::{CfId, Version};
use nokv_db::{Db, IterOptions, Options, Result};

const HEAD_META: u8 = chunked::KIND as u8;

#[test]
fn reads_join_the_chunks_of_their_own_snapshot() -> Result<()> {
    let dir = tempfile::tempdir().expect("a directory");
    let (db, cf, mut head) = (Db::open(Options::new(dir.path()))?, CfId::DEFAULT, Vec::new());
    let flags = Head::CHUNKED_STRING;
    Head { collection: 7, count: 1, longest: 0, flags, ends: None, bytes: Some(2050) }.encode(&mut head);
    db.set_versioned_entry(cf, b"s", Version(1), &head, HEAD_META)?;
    db.set_versioned_entry(cf, b"user", Version(1), b"own", HEAD_META)?;
    assert_eq!(db.get(b"s")?.as_deref(), Some(&head[..]), "no Redis server has used the database");

    let elements = db.create_cf(FAMILY_ELEMENTS)?;
    let row = [&collection_prefix(0, 7)[..], &chunked::part_at(2048)[..]].concat();
    db.set_cf(elements, &row, b"ab")?;
    let (snapshot, mut iter, tx) = (db.snapshot()?, db.iter(IterOptions::default())?, db.begin()?);
    db.set_cf(elements, &row, b"cd")?;
    let [old, new] = [b"ab", b"cd"].map(|end| [vec![0; 2048], end.to_vec()].concat());

    assert_eq!(db.get(b"s")?.as_deref(), Some(&new[..]));
    let entry = db.get_entry(cf, b"s")?.expect("an entry");
    assert_eq!((entry.meta, &entry.value[..]), (0, &new[..]));
    let both = db.multi_get(cf, &[&b"s"[..], &b"user"[..]])?;
    assert_eq!((both[0].as_deref(), both[1].as_deref()), (Some(&new[..]), Some(&b"own"[..])));
    assert_eq!(db.get_at(&snapshot, cf, b"s", Version::MAX)?.expect("an entry").value[..], old[..]);
    assert_eq!(tx.get(cf, b"s")?.as_deref(), Some(&old[..]));
    assert_eq!(iter.next().expect("a key")?.1[..], old[..]);
    assert!(iter.with_value(&mut |value| assert_eq!(value, &old[..]))?);

    assert_eq!(db.get_stored(cf, b"s")?.expect("an entry").value[..], head[..]);
    assert_eq!(db.iter_stored(IterOptions::default())?.next().expect("a key")?.1[..], head[..]);
    Ok(())
}
