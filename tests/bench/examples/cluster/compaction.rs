//! The latency of reads at a fixed rate: at rest, and while writes cause flushes and compactions.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use nokv_bench::histogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::data::{BATCH_KEYS, batch, mix, read, values};
use crate::measure::Figures;
use crate::system::{Running, System};
use crate::threads::Background;
use crate::{Args, Result};

/// How often the flush and compaction threads are sampled.
const SAMPLE: Duration = Duration::from_millis(20);
/// The nodes' statistics are read between slices of this length, when no read is in flight.
const SLICE: Duration = Duration::from_secs(1);
const WRITING_MAX: Duration = Duration::from_secs(120);

/// Starts `rate` operations a second for `time`, whether or not the earlier ones have ended, so that a stall
/// delays every operation that falls into it. `next` numbers them. Returns the start and the latency of each.
async fn offer<F: Future<Output = Result<()>> + 'static>(
    rate: f64,
    time: Duration,
    next: &Cell<u64>,
    operation: impl Fn(u64) -> F,
) -> Result<Vec<(Instant, Duration)>> {
    let (mut tasks, since) = (JoinSet::new(), Instant::now());
    while since.elapsed() < time {
        while (tasks.len() as f64) < since.elapsed().as_secs_f64() * rate {
            let (work, start) = (operation(next.replace(next.get() + 1)), Instant::now());
            tasks.spawn_local(async move { work.await.map(|()| (start, start.elapsed())) });
        }
        sleep(Duration::from_millis(1)).await;
    }
    tasks.join_all().await.into_iter().collect()
}

/// Samples until `is_done`. Returns the end of each interval, and whether a flush or compaction ran in it.
async fn watch(mut background: Background, is_done: Rc<Cell<bool>>) -> Result<Vec<(Instant, bool)>> {
    let mut intervals = Vec::new();
    while !is_done.get() {
        sleep(SAMPLE).await;
        intervals.push((Instant::now(), background.was_busy()?));
    }
    Ok(intervals)
}

fn p99_ms(times: &Histogram) -> f64 {
    times.quantile_ns(0.99) as f64 / 1e6
}

/// Measures a settled cluster. Returns the rows, and the number of keys that it wrote. `before` keys were
/// written earlier.
pub async fn measure<S: System>(running: &Running<S>, args: &Args, before: u64) -> Result<(Figures, u64)> {
    let (keys, time, next_read) = (args.keys, Duration::from_secs(args.seconds), Cell::new(0));
    let reads = async |time| {
        let one = |n: u64| read(running.system.clone(), mix(!n) % keys);
        offer(args.read_rate as f64, time, &next_read, one).await
    };
    let mut at_rest = Histogram::default();
    reads(time).await?.iter().for_each(|(_, latency)| at_rest.add(latency.as_nanos() as u64));

    let (first, since) = (running.system.background_totals()?.unwrap_or_default(), Instant::now());
    let (mut beside_writes, mut beside_background) = (Histogram::default(), Histogram::default());
    let (values, next_batch, written) = (values(), Rc::new(Cell::new(before)), Rc::new(Cell::new(0)));
    let (flushes, compacted_bytes) = loop {
        let (system, values, next_batch, written) =
            (running.system.clone(), values.clone(), next_batch.clone(), written.clone());
        let rate = args.write_rate as f64 / BATCH_KEYS as f64;
        let writer = tokio::task::spawn_local(async move {
            let write = |n| {
                let pairs = batch(mix(n) % keys.div_ceil(BATCH_KEYS), keys, |at| values(mix(n) ^ at));
                written.set(written.get() + pairs.len() as u64);
                let system = system.clone();
                async move { system.put_all(pairs).await }
            };
            offer(rate, SLICE, &next_batch, write).await
        });
        let is_done = Rc::new(Cell::new(false));
        let watcher = tokio::task::spawn_local(watch(Background::new(running.threads()?), is_done.clone()));
        let latencies = reads(SLICE).await;
        is_done.set(true);
        let intervals = watcher.await??;
        writer.await??;
        for (start, latency) in latencies? {
            let interval = intervals.get(intervals.partition_point(|(end, _)| *end < start));
            let is_busy = interval.is_some_and(|(_, is_busy)| *is_busy);
            let times = if is_busy { &mut beside_background } else { &mut beside_writes };
            times.add(latency.as_nanos() as u64);
        }
        let now = running.system.background_totals()?.unwrap_or_default();
        let (flushes, bytes) = (now.flushes - first.flushes, now.compacted_bytes - first.compacted_bytes);
        if since.elapsed() >= time && flushes > 0.0 && bytes > 0.0 && beside_background.count() > 0 {
            break (flushes, bytes);
        }
        if since.elapsed() > WRITING_MAX {
            return Err(format!("no compaction within {WRITING_MAX:?}: raise --write-rate").into());
        }
    };

    let rate = written.get() as f64 / since.elapsed().as_secs_f64();
    let mut rows = vec![
        (format!("p99 of {} reads a second at rest, ms", args.read_rate), p99_ms(&at_rest)),
        ("  with writes, while flushes or compactions run, ms".to_owned(), p99_ms(&beside_background)),
        ("    to p99 at rest".to_owned(), p99_ms(&beside_background) / p99_ms(&at_rest)),
        ("    reads in that time".to_owned(), beside_background.count() as f64),
        ("    flushes that all nodes completed".to_owned(), flushes),
        ("    MiB that their compactions wrote".to_owned(), compacted_bytes / f64::from(1 << 20)),
        ("    keys written a second".to_owned(), rate),
    ];
    if beside_writes.count() > 0 {
        rows.push(("  with the same writes, while neither runs, ms".to_owned(), p99_ms(&beside_writes)));
    }
    Ok((rows, written.get()))
}
