//! How long an upload may take. The client cannot see how much of a request has left, so the limit follows
//! from its size, and doubles whenever the link proves slower.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// How long a server may send nothing.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(15);
/// 1.6 Mbit/s.
const BYTES_PER_MS: u64 = 200;
const DOUBLINGS_MAX: u32 = 6;
/// A smaller upload that times out has hung, and says nothing about the speed of the link.
const SPEED_SAMPLE_BYTES_MIN: usize = 256 << 10;

#[derive(Clone, Default)]
pub(super) struct UploadTimeout(Arc<AtomicU32>);

fn limit(bytes: usize, doublings: u32) -> Duration {
    SILENCE_MAX + Duration::from_millis((bytes as u64 / BYTES_PER_MS) << doublings)
}

impl UploadTimeout {
    /// Runs one attempt, with which `bytes` are on the link.
    pub(super) async fn upload<T>(
        &self,
        bytes: usize,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> object_store::Result<T> {
        let doublings = self.0.load(Ordering::Relaxed);
        let time = limit(bytes, doublings);
        let started = Instant::now();
        let Ok(result) = tokio::time::timeout(time, request).await else {
            if bytes >= SPEED_SAMPLE_BYTES_MIN {
                self.0.fetch_max(DOUBLINGS_MAX.min(doublings + 1), Ordering::Relaxed);
            }
            let source = format!("HTTP error: an upload timed out after {} s", time.as_secs()).into();
            return Err(object_store::Error::Generic { store: "S3", source });
        };
        if result.is_ok() && started.elapsed() < (time - SILENCE_MAX) / 4 {
            self.0.fetch_min(doublings.saturating_sub(1), Ordering::Relaxed);
        }
        result
    }
}
