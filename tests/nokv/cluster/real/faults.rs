//! The faults of a round: how each is chosen, injected and repaired, and how its effect is confirmed.

use std::fs::{self, File};

use nokv_sim::Rng;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::process::Signal;

use super::hosts::{GATEWAYS, Hosts, PORT, RESERVE_BYTES, STORES, disk, has_read_clock, ip, set_clock};
use super::sandbox::run;
use super::sleep_ms;

/// Faults are made and healed in this order. So a disk thaws before anybody waits for the end of its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    MovedClock,
    FullDisk,
    HungDisk,
    PacketLoss,
    Partition,
    OneWay,
    Bridge,
    Sigstop,
    Sigkill,
    RollingRestart,
}

use Kind::*;

pub const KINDS: [Kind; 10] =
    [MovedClock, FullDisk, HungDisk, PacketLoss, Partition, OneWay, Bridge, Sigstop, Sigkill, RollingRestart];

#[derive(Debug)]
pub struct Fault {
    pub kind: Kind,
    victims: Vec<u64>,
    /// Which of its forms, from 0 to 5.
    form: usize,
}

fn shuffled<T>(rng: &mut Rng, items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items: Vec<T> = items.into_iter().collect();
    items.sort_by_cached_key(|_| rng.next());
    items
}

/// One to three faults of different kinds. Every kind has its turn within ten rounds.
pub fn draw(rng: &mut Rng, round: u64, spared: &[u64]) -> Vec<Fault> {
    let mut kinds = shuffled(rng, KINDS);
    if let Ok(names) = std::env::var("NOKV_FAULTS") {
        kinds.retain(|kind| names.split(',').any(|name| name == format!("{kind:?}")));
        assert_eq!(kinds.len(), names.split(',').count(), "NOKV_FAULTS takes some of {KINDS:?}");
    }
    kinds.sort_by_key(|kind| *kind != KINDS[round as usize % KINDS.len()]);
    kinds.truncate(1 + rng.below(3) as usize);
    kinds.sort();
    let mut faults: Vec<Fault> = Vec::new();
    for kind in kinds {
        let rivals: &[Kind] = match kind {
            HungDisk => &[FullDisk],
            Sigkill => &[Sigstop],
            RollingRestart => &[HungDisk, Sigstop, Sigkill],
            _ => &[],
        };
        let is_free = |host: &u64| {
            !(faults.iter().any(|other| rivals.contains(&other.kind) && other.victims.contains(host))
                || matches!(kind, Sigkill | RollingRestart) && spared.contains(host))
        };
        let mut victims = shuffled(rng, STORES.filter(is_free));
        match kind {
            Bridge | RollingRestart => {}
            Sigkill | PacketLoss if rng.chance(200) => {}
            _ => victims.truncate(1 + rng.below(2) as usize),
        }
        if !matches!(kind, FullDisk | HungDisk | RollingRestart) && rng.chance(400) {
            victims.extend(shuffled(rng, GATEWAYS.filter(is_free)).pop());
        }
        faults.push(Fault { kind, victims, form: rng.below(6) as usize });
    }
    faults
}

/// Ends a fault, and tells whether it took effect.
pub type Heal<'a> = Box<dyn FnOnce(&mut Hosts) -> bool + 'a>;

impl Fault {
    pub fn make(&self, hosts: &mut Hosts) -> Heal<'_> {
        let (victims, form) = (&self.victims[..], self.form);
        let others: Vec<u64> = STORES.chain(GATEWAYS).filter(|host| !victims.contains(host)).collect();
        let link = |from, to| format!("ip saddr {} ip daddr {}", set(from), set(to));
        match self.kind {
            MovedClock => move_clocks(victims, [-86_400, -60, -5, 5, 60, 86_400][form]),
            FullDisk => fill_disks(hosts, victims, [0, RESERVE_BYTES / 4, RESERVE_BYTES * 3 / 4][form % 3]),
            HungDisk => freeze_disks(victims),
            PacketLoss => {
                let chance = format!("numgen random mod 100 < {}", 5 + 6 * form);
                self.drop_packets(
                    &["saddr", "daddr"].map(|end| format!("ip {end} {} {chance}", set(victims))),
                )
            }
            Partition => self.drop_packets(&[link(victims, &others), link(&others, victims)]),
            OneWay => {
                let link = if form < 3 { link(victims, &others) } else { link(&others, victims) };
                // TCP stalls both ways without acknowledgements, so most forms cut only what one side has
                // dialled.
                self.drop_packets(&[if form % 3 == 0 { link } else { format!("{link} tcp dport {PORT}") }])
            }
            Bridge => {
                // The third store reaches both sides.
                let (left, right) = (&victims[..2], &victims[3..]);
                self.drop_packets(&[link(left, right), link(right, left)])
            }
            Sigstop => pause(hosts, victims),
            Sigkill => kill(hosts, victims),
            RollingRestart => {
                restart(hosts, victims, 1 + form % 2, if form < 2 { Signal::TERM } else { Signal::KILL })
            }
        }
    }

    fn drop_packets(&self, rules: &[String]) -> Heal<'_> {
        let table = format!("table ip {:?}", self.kind);
        let rules: String = rules.iter().map(|rule| format!("{rule} counter drop; ")).collect();
        run(&format!("nft {table} {{ chain cut {{ type filter hook prerouting priority 0; {rules} }}; }}"));
        Box::new(move |_| {
            let listed = run(&format!("nft list {table}"));
            run(&format!("nft delete {table}"));
            listed.split("counter packets ").skip(1).any(|count| !count.starts_with('0'))
        })
    }
}

fn set(hosts: &[u64]) -> String {
    format!("{{ {} }}", hosts.iter().map(|host| ip(*host)).collect::<Vec<_>>().join(", "))
}

fn move_clocks(victims: &[u64], seconds: i64) -> Heal<'_> {
    victims.iter().for_each(|host| set_clock(*host, seconds));
    Box::new(|_| {
        let is_moved = victims.iter().any(|host| has_read_clock(*host));
        victims.iter().for_each(|host| set_clock(*host, 0));
        is_moved
    })
}

pub fn fill_disks<'a>(hosts: &Hosts, stores: &'a [u64], left_bytes: u64) -> Heal<'a> {
    let complaints = |hosts: &Hosts| -> usize {
        let words = ["state=Full", "state=Exhausted", "the disk is full"];
        stores.iter().flat_map(|store| words.map(|words| hosts.said(*store, words))).sum()
    };
    let before = complaints(hosts);
    let filler = |store: &u64| format!("{}/filler", disk(*store));
    for path in stores.iter().map(filler) {
        let file = File::options().create(true).append(true).open(&path).expect("a file");
        let room = statvfs(&path).expect("a disk");
        // To take the last block, ask for too much: ext4 keeps what it could allocate.
        let bytes = if left_bytes == 0 { room.f_blocks } else { room.f_bavail } * room.f_frsize;
        let filled = fallocate(&file, FallocateFlags::empty(), 0, bytes - left_bytes);
        assert!(matches!(filled, Ok(()) | Err(rustix::io::Errno::NOSPC)), "{filled:?}");
    }
    Box::new(move |hosts| {
        stores.iter().map(filler).for_each(|path| fs::remove_file(path).expect("the filler"));
        complaints(hosts) > before
    })
}

fn freeze_disks(stores: &[u64]) -> Heal<'_> {
    let fsfreeze =
        |flag| stores.iter().for_each(|store| _ = run(&format!("fsfreeze {flag} {}", disk(*store))));
    fsfreeze("--freeze");
    Box::new(move |hosts| {
        let hangs = stores.iter().any(|store| hosts.has_thread_in(*store, 'D'));
        fsfreeze("--unfreeze");
        hangs
    })
}

fn pause<'a>(hosts: &Hosts, victims: &'a [u64]) -> Heal<'a> {
    victims.iter().for_each(|host| hosts.signal(*host, Signal::STOP));
    Box::new(|hosts| {
        let is_stopped = victims.iter().any(|host| hosts.has_thread_in(*host, 'T'));
        victims.iter().for_each(|host| hosts.signal(*host, Signal::CONT));
        is_stopped
    })
}

fn kill<'a>(hosts: &Hosts, victims: &'a [u64]) -> Heal<'a> {
    victims.iter().for_each(|host| hosts.signal(*host, Signal::KILL));
    Box::new(move |hosts| {
        for host in victims {
            hosts.reap(*host, Signal::KILL);
            hosts.start(*host);
        }
        !victims.is_empty()
    })
}

/// The restart does not wait for one store to recover before it takes the next.
fn restart<'a>(hosts: &mut Hosts, stores: &'a [u64], at_once: usize, signal: Signal) -> Heal<'a> {
    for some in stores.chunks(at_once) {
        some.iter().for_each(|store| hosts.signal(*store, signal));
        for store in some {
            hosts.reap(*store, signal);
            hosts.start(*store);
        }
        sleep_ms(600);
    }
    Box::new(|_| stores.len() > 1)
}
