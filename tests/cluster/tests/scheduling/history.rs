//! Old versions: the space that they take, the work of collecting them, and scans that meet them.

use nokv_client::{Mutation, Page};

use nokv_db::core::vfs::{OpenMode, Vfs, VfsFile};

use super::*;

fn used(world: &World, store: u64) -> u64 {
    world.store(store).expect("it runs").db().engine().fs().used()
}

fn versions(world: &World, store: u64, family: CfId) -> usize {
    let db = world.store(store).expect("it runs").db();
    db.versions(&db.snapshot().expect("a snapshot"), family, b"\x01", None).expect("versions").count()
}

/// The lookups in the block caches of all stores.
fn lookups(world: &World) -> u64 {
    let caches = world.running().map(|store| store.db().engine().stats().cache);
    caches.flat_map(|cache| [cache.level_0, cache.deeper]).map(|count| count.hits + count.misses).sum()
}

fn compact(world: &World) {
    for store in world.running() {
        for family in [CfId::DEFAULT, CfId::WRITE] {
            store.db().compact_range(family, Some(b"\x01"), None).expect("a compaction");
        }
    }
}

/// Writes `count` versions of one key, each of so many kilobytes.
fn rewrite(clients: &mut Clients, count: u64, kilobytes: u64) {
    with(clients, async move |cluster| {
        for round in 0..count {
            let bytes: Vec<u8> = (0..kilobytes).flat_map(|part| value(round * kilobytes + part)).collect();
            cluster.write(vec![put(key(1), bytes)]).await?;
        }
        Ok(())
    })
    .expect("written");
}

fn shortened_by(clients: &mut Clients) -> Vec<u64> {
    let stores = with(clients, async |cluster| cluster.overview().await).expect("an overview").stores;
    stores
        .into_iter()
        .filter(|row| row.shortened_history_ms != 0)
        .filter_map(|row| Some(row.store?.id))
        .collect()
}

#[test]
fn one_store_that_is_short_of_space_shortens_history_and_gets_the_space_back() {
    // Large values with room to spare, and small ones on a disk that is already in its reserve.
    for (count, kilobytes, free_percent) in [(40, 100, 300), (600, 5, 90)] {
        let mut clients = regions(1, WorldOptions::default());
        let before = with(&mut clients, async |cluster| cluster.timestamps(1).await).expect("a timestamp");
        rewrite(&mut clients, count, kilobytes);
        clients.run(20_000);
        let full = used(&clients.world, 3);
        assert_eq!(
            (versions(&clients.world, 3, CfId::DEFAULT), shortened_by(&mut clients)),
            (count as usize, vec![])
        );
        clients.world.set_disk(3, nokv_sim::Disk::Free(free_percent));
        until(&mut clients, 30, |world| {
            let left = (versions(world, 3, CfId::DEFAULT), versions(world, 3, CfId::WRITE), used(world, 3));
            that((left.0, left.1) == (1, 0) && left.2 + count * kilobytes * 800 < full, (left, full))
        });
        assert_eq!(shortened_by(&mut clients), [3]);
        let old = with(&mut clients, async move |cluster| cluster.get_many_at(before, &[key(1)]).await);
        assert_eq!(old, Err(ClusterError::RolledBack));

        clients.world.set_disk(3, nokv_sim::Disk::Well);
        clients.run(5_000);
        rewrite(&mut clients, 2, 1);
        clients.run(30_000);
        assert_eq!((versions(&clients.world, 3, CfId::DEFAULT), shortened_by(&mut clients)), (3, vec![]));
    }
}

#[test]
fn disk_pressure_spares_an_open_snapshot_but_not_the_lease_of_a_closed_one() {
    // After 20 seconds a snapshot has no pin in the control region yet, and after 240 it has one with a long
    // lease.
    for age_ms in [20_000, 240_000] {
        let mut clients = regions(1, WorldOptions::default());
        rewrite(&mut clients, 1, 1);
        let at = with(&mut clients, async |cluster| cluster.timestamps(1).await).expect("a timestamp");
        let pin = clients.client(ClusterOptions::default()).pin_snapshot(at);
        rewrite(&mut clients, 3, 2);
        clients.run(age_ms);
        (1..=3).for_each(|store| clients.world.set_disk(store, nokv_sim::Disk::Free(300)));
        clients.run(30_000);
        let found = with(&mut clients, async move |cluster| cluster.get_many_at(at, &[key(1)]).await);
        assert_eq!(found.expect("a read").remove(0).expect("a value").value, value(0));
        drop(pin);
        until(&mut clients, 30, |world| that(versions(world, 1, CfId::DEFAULT) == 1, age_ms));
    }
}

#[test]
fn the_versions_of_a_hot_key_leave_the_disk_without_further_writes() {
    let mut clients = regions(1, WorldOptions { stores: 1, history_ms: 20_000, ..WorldOptions::default() });
    rewrite(&mut clients, 100, 100);
    compact(&clients.world);
    let full = used(&clients.world, 1);
    until(&mut clients, 90, |world| that(used(world, 1) + 9_000_000 < full, (used(world, 1), full)));
}

#[test]
fn garbage_collection_reads_neither_old_tables_nor_through_the_block_cache() {
    let mut clients = regions(1, WorldOptions { stores: 1, history_ms: 4_000, ..WorldOptions::default() });
    write(&mut clients);
    clients.run(30_000);
    compact(&clients.world);
    // Lets the engine delete the inputs of the compaction.
    clients.run(500);
    let fs = clients.world.store(1).expect("it runs").db().engine().fs().clone();
    let mut tables: Vec<_> =
        fs.list("db/tables").expect("tables").into_iter().map(|entry| entry.name).collect();
    tables.sort();
    assert!(tables.len() > 30, "{tables:?}");
    // Damages or repairs the first block of the tables in the middle of the key range. Reading one stops the
    // store.
    let flip = || {
        for name in &tables[8..tables.len() - 8] {
            let (file, mut byte) =
                (fs.open(&format!("db/tables/{name}"), OpenMode::ReadWrite).expect("a table"), [0]);
            file.read_exact_at(&mut byte, 100)
                .and_then(|()| file.write_at(&[!byte[0]], 100))
                .expect("a byte");
        }
    };
    rewrite(&mut clients, 5, 1);
    let blocks = |world: &World| world.store(1).expect("it runs").db().engine().stats().cache.blocks;
    let cached = blocks(&clients.world);
    flip();
    clients.run(12_000);
    assert!(clients.world.ended().is_empty(), "{:?}", clients.world.ended());
    assert!(blocks(&clients.world) <= cached + 6);
    flip();
    assert_eq!(versions(&clients.world, 1, CfId::DEFAULT), ROWS as usize);
}

/// Scans for the first pair. Also returns the number of block cache lookups.
fn first(clients: &mut Clients, at: u64, reverse: bool) -> (Option<Bytes>, u64) {
    let before = lookups(&clients.world);
    let span = Span { start: key(0), end: key(ROWS), reverse, ..Span::default() };
    let page: Page = with(clients, async move |cluster| {
        let at = if at == 0 { cluster.timestamps(1).await? } else { at };
        cluster.scan(at, &span, 1).await
    })
    .expect("a page");
    (page.pairs.into_iter().next().map(|pair| pair.key), lookups(&clients.world) - before)
}

#[test]
fn repeated_scans_skip_tombstones_but_still_see_new_writes_and_old_versions() {
    let mut clients = regions(1, WorldOptions::default());
    write(&mut clients);
    let before = with(&mut clients, async |cluster| cluster.timestamps(1).await).expect("a timestamp");
    let deletes = (0..1400).chain(1600..ROWS).map(key).map(delete).collect();
    with(&mut clients, async |cluster| cluster.write(deletes).await).expect("deleted");
    clients.run(500);
    compact(&clients.world);
    for (leader, reverse, alive, oldest, inside) in
        [(1, false, 1400, 0, 700), (2, true, 1599, ROWS - 1, 2000)]
    {
        with(&mut clients, async move |cluster| cluster.move_leader(2, leader).await).expect("moved");
        let (_, slow) = first(&mut clients, 0, reverse);
        first(&mut clients, 0, reverse);
        clients.run(200);
        let (found, fast) = first(&mut clients, 0, reverse);
        assert!(found == Some(key(alive)) && fast * 10 < slow, "{found:?}: {fast} lookups, at first {slow}");
        assert_eq!(first(&mut clients, before, reverse).0, Some(key(oldest)));
        for (mutation, wanted) in [(put(key(inside), ""), inside), (delete(key(inside)), alive)] {
            with(&mut clients, async |cluster| cluster.write(vec![mutation]).await).expect("written");
            assert_eq!(first(&mut clients, 0, reverse).0, Some(key(wanted)));
        }
    }
}

#[test]
fn a_queue_that_transactions_fill_at_its_front_loses_no_key_to_a_scan() {
    let mut clients = regions(1, WorldOptions::default());
    with(&mut clients, async |cluster| cluster.split_at(key(ROWS)).await).expect("split");
    with(&mut clients, async |cluster| {
        let (mut rng, mut model) = (Rng::new(7), BTreeSet::new());
        for round in 0..300 {
            let (number, reverse) = (rng.below(400), round / 100 == 1);
            // The second key is in another region, so the first one is locked for a while.
            cluster.write(vec![put(key(ROWS + 1), ""), put(key(number), "")]).await?;
            model.insert(number);
            cluster.net().sleep(rng.below(3) * 40).await;
            let span = Span { start: key(0), end: key(ROWS), reverse, ..Span::default() };
            let page = cluster.scan(cluster.timestamps(1).await?, &span, 1).await?;
            let wanted = if reverse { model.pop_last() } else { model.pop_first() }.map(key);
            assert_eq!(page.pairs.first().map(|pair| &pair.key), wanted.as_ref(), "round {round}");
            cluster.write(wanted.into_iter().map(delete).collect()).await?;
        }
        Ok(())
    })
    .expect("done");
}

#[test]
fn a_scan_does_not_read_the_history_of_a_hot_key() {
    let mut clients = regions(1, WorldOptions { stores: 1, ..WorldOptions::default() });
    with(&mut clients, async |cluster| cluster.write(vec![put(key(0), ""), put(key(2), "")]).await)
        .expect("written");
    rewrite(&mut clients, 400, 2);
    compact(&clients.world);
    for (reverse, numbers) in [(false, [0, 1, 2]), (true, [2, 1, 0])] {
        let before = lookups(&clients.world);
        let span = Span { start: key(0), end: key(ROWS), reverse, ..Span::default() };
        let pairs =
            with(&mut clients, async move |cluster| cluster.scan(0, &span, 0).await).expect("a page").pairs;
        assert!(pairs.iter().map(|pair| pair.key.clone()).eq(numbers.map(key)));
        assert_eq!(pairs[1].value.as_ref().expect("a value").value, [value(798), value(799)].concat());
        // The versions fill more than a hundred blocks.
        let blocks = lookups(&clients.world) - before;
        assert!(blocks < 30, "{blocks} blocks");
    }
}

#[test]
fn disk_pressure_does_not_repeat_the_full_pass_for_each_expiry() {
    let mut clients = regions(1, WorldOptions { stores: 1, history_ms: 600_000, ..WorldOptions::default() });
    write(&mut clients);
    let expiring = |now: u64| {
        let row = |second| Mutation { expires_at: now + 1000 * second, ..put(key(ROWS + second), "") };
        (30..60).map(row).collect()
    };
    with(&mut clients, async move |cluster| cluster.write_with(expiring).await).expect("written");
    let written = with(&mut clients, async |cluster| cluster.timestamps(1).await).expect("a timestamp");
    clients.run(15_000);
    compact(&clients.world);
    clients.world.set_disk(1, nokv_sim::Disk::Free(300));
    clients.run(60_000);
    // The safe point has passed every expiry, one after the other. Only a full pass would have found these
    // values.
    let group = clients.world.store(1).expect("it runs").groups().find(|group| group.region().id == 2);
    assert!(group.expect("the region").state().readable_from > written + (60_000 << 18));
    assert_eq!(versions(&clients.world, 1, CfId::DEFAULT), ROWS as usize + 30);
    assert_eq!(shortened_by(&mut clients), [1]);
    until(&mut clients, 60, |world| {
        that(versions(world, 1, CfId::DEFAULT) == ROWS as usize, "expired values")
    });
}

#[test]
fn garbage_collection_keeps_up_with_25_000_rewrites_a_second() {
    const KEYS: u64 = 25_000;
    let options =
        WorldOptions { stores: 1, history_ms: 1_000, mem_table_bytes: 64 << 20, ..WorldOptions::default() };
    let mut clients = regions(1, options);
    with(&mut clients, async |cluster| {
        let start_ms = cluster.net().now_ms();
        for batch in 0..6 * KEYS / 1000 {
            let first = batch * 1000 % KEYS;
            cluster.write((first..first + 1000).map(|number| put(key(number), "")).collect()).await?;
            let due_ms = start_ms + (batch + 1) * 1_000_000 / KEYS;
            cluster
                .net()
                .sleep(due_ms.checked_sub(cluster.net().now_ms()).expect("writes keep the pace"))
                .await;
        }
        Ok(())
    })
    .expect("written");
    // Each key has its current version, one for the GC lifetime, and those since the last safe point.
    let left = versions(&clients.world, 1, CfId::DEFAULT);
    assert!(left <= 4 * KEYS as usize, "{left} versions");
    until(&mut clients, 3, |world| that(versions(world, 1, CfId::DEFAULT) == KEYS as usize, "old versions"));
}
