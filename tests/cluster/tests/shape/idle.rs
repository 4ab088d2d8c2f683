//! Idle regions send nothing, and never lack a leader for long.

use super::*;

const REGIONS: u64 = 12;

fn falls_silent(clients: &mut Clients) {
    clients.run(15_000);
    let before = clients.world.counts().messages;
    clients.run(5_000);
    assert_eq!(clients.world.counts().messages, before);
    assert_eq!(places(&clients.world).len() as u64, 1 + REGIONS, "each region has one leader");
}

#[test]
fn idle_regions_find_leaders_and_catch_up_though_nobody_asks() {
    let mut clients = regions(REGIONS, WorldOptions::default());
    falls_silent(&mut clients);
    assert!(led(&clients.world, 2) > 1);
    // No connection breaks: only the beats stop.
    for other in [1, 3] {
        clients.world.cut(2, other);
        clients.world.cut(other, 2);
    }
    until(&mut clients, 6, |world| that((led(world, 1) + led(world, 3)) as u64 > REGIONS, places(world)));
    let writes = (0..REGIONS).map(|number| put(key(number), "")).collect();
    with(&mut clients, async |cluster| cluster.write(writes).await).expect("written");
    clients.run(5_000);
    clients.world.heal();
    until(&mut clients, 10, is_whole);
    clients.world.kill(3);
    falls_silent(&mut clients);
    clients.world.start(3);
    falls_silent(&mut clients);
    until(&mut clients, 10, is_whole);
}

#[test]
fn an_idle_leader_that_was_replaced_while_it_stood_still_goes() {
    let mut clients = regions(4, WorldOptions { stores: 4, founders: 3, ..WorldOptions::default() });
    clients.run(20_000);
    let away = (2..=4).find(|store| led(&clients.world, *store) > 0).expect("leaders are spread");
    clients.world.pause(away);
    (1..=4).for_each(|store| clients.world.cut(store, away));
    clients.run(90_000);
    clients.world.heal();
    clients.world.resume(away);
    until(&mut clients, 60, is_whole);
}
