//! Converts the TTL keys of the Go original's Redis gateway into expiries.
//!
//! ```text
//! TTL key := "!redis:ttl!" key      its value: Unix seconds u64, big-endian; 0 = never
//! ```
//! One transaction sets the expiry of a key and deletes its TTL key. An
//! interruption therefore leaves each key either converted or untouched, and a second run finds only the
//! untouched keys.

use futures_util::future::try_join_all;
use nokv_client::space::{cluster_key, family_span, user_key};
use nokv_client::{Bytes, Client, ClusterError, Mutation, NextStep, Result, Span, put, unix_ms};
use nokv_db::{CfId, Expiry};

const PREFIX: &[u8] = b"!redis:ttl!";
/// The number of concurrent transactions. Each holds one value in memory.
const AT_ONCE: usize = 32;
/// The maximum number of retries after a transaction conflict.
const RETRIES_MAX: usize = 100;
/// The latest possible expiry: Redis stores milliseconds in a signed 64-bit integer.
const UNIX_MS_MAX: u64 = i64::MAX as u64;

/// The number of TTL keys with each outcome of the conversion.
#[derive(Debug, Default, Clone, Copy)]
pub struct Report {
    /// TTL keys that were converted into an expiry of their data key.
    pub converted: u64,
    /// TTL keys whose time had passed. Their data keys were deleted.
    pub expired: u64,
    /// TTL keys that were deleted without effect: the data key is missing, is not a string or already has an
    /// expiry, or the time is 0.
    pub unused: u64,
    /// TTL keys that were kept because their value is not a valid time. The Go original ignores them
    /// too.
    pub malformed: u64,
}

enum Outcome {
    Converted,
    Expired,
    Unused,
    Malformed,
}

async fn try_convert(client: &Client, ttl_key: &Bytes) -> Result<Outcome> {
    let key = cluster_key(CfId::DEFAULT, &user_key(ttl_key)[PREFIX.len()..])?;
    let mut txn = client.cluster().begin().await?;
    txn.check_reads();
    let Some(ttl) = txn.get(ttl_key.clone()).await? else { return Ok(Outcome::Unused) };
    let Ok(seconds) = ttl.value[..].try_into().map(u64::from_be_bytes) else { return Ok(Outcome::Malformed) };
    let now_ms = unix_ms(txn.start());
    let expires_at = client.expires_at(Expiry::At(seconds.saturating_mul(1000).min(UNIX_MS_MAX)), now_ms);
    let string =
        txn.get(key.clone()).await?.filter(|old| seconds != 0 && old.meta == 0 && old.expires_at == 0);
    let outcome = match string {
        None => Outcome::Unused,
        Some(_) if expires_at <= now_ms => {
            txn.delete(key);
            Outcome::Expired
        }
        Some(old) => {
            txn.write(Mutation { expires_at, ..put(key, old.value) });
            Outcome::Converted
        }
    };
    txn.delete(ttl_key.clone());
    txn.commit().await.map(|_| outcome)
}

async fn convert_one(client: &Client, ttl_key: &Bytes) -> Result<Outcome> {
    let is_conflict = |error: &ClusterError| {
        error.next_step() == NextStep::BeginAgain || matches!(error, ClusterError::Locked { .. })
    };
    let mut retries = 0;
    loop {
        match try_convert(client, ttl_key).await {
            Err(error) if is_conflict(&error) && retries < RETRIES_MAX => retries += 1,
            result => return result,
        }
    }
}

/// Converts all TTL keys. `progress` receives the number processed so far. After an error, call this function
/// again.
pub fn convert(client: &Client, progress: &mut dyn FnMut(u64)) -> Result<Report> {
    let mut report = Report::default();
    let mut done = 0;
    let mut rest = Some(Span { keys_only: true, ..family_span(CfId::DEFAULT, PREFIX, b"", None)? });
    while let Some(span) = rest {
        let page = client.wait(client.cluster().scan_stored(0, &span, 0))?;
        for pairs in page.pairs.chunks(AT_ONCE) {
            for outcome in
                client.wait(try_join_all(pairs.iter().map(|pair| convert_one(client, &pair.key))))?
            {
                *match outcome {
                    Outcome::Converted => &mut report.converted,
                    Outcome::Expired => &mut report.expired,
                    Outcome::Unused => &mut report.unused,
                    Outcome::Malformed => &mut report.malformed,
                } += 1;
            }
            done += pairs.len() as u64;
            progress(done);
        }
        rest = page.rest;
    }
    Ok(report)
}
