//! Waits until a cluster has finished its background work.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::Result;
use crate::system::{Running, System};
use crate::threads::Background;

/// The cluster must be quiet for one whole window.
const WINDOW: Duration = Duration::from_millis(300);
/// Quiet nodes together use less than this share of one core. Heartbeats of many regions stay below it.
const QUIET_SHARE: f64 = 0.25;
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Returns when no flush or compaction is running or due, the leaders are placed, and the nodes are nearly
/// idle.
pub async fn settle<S: System>(running: &Running<S>) -> Result<()> {
    let start = Instant::now();
    loop {
        let mut background = Background::new(running.threads()?);
        let (before, since) = (running.cpu_seconds()?, Instant::now());
        sleep(WINDOW).await;
        let share = (running.cpu_seconds()? - before) / since.elapsed().as_secs_f64();
        // The nodes are asked last and between the windows, because answering costs them CPU time.
        let unsettled = if background.was_busy()? {
            "a flush or compaction is running".to_owned()
        } else if share >= QUIET_SHARE {
            format!("the nodes use {:.0} % of a core", 100.0 * share)
        } else if let Some(why) = running.system.unsettled().await? {
            why
        } else {
            return Ok(());
        };
        if start.elapsed() > WAIT_MAX {
            return Err(format!("the cluster has not settled after {WAIT_MAX:?}: {unsettled}").into());
        }
    }
}
