//! Converts the TTL keys of NoKV 0.7's Redis gateway into expiries.
//!
//! ```text
//! TTL key := "!redis:ttl!" key      its value: Unix seconds u64, big-endian; 0 = never
//! ```
//! Who may call it: the command line. One transaction sets the expiry of a key and deletes its TTL key. So an interruption leaves
//! each key converted or untouched, and a second run finds only the untouched ones.

use futures_util::future::try_join_all;
use nokv_client::space::{cluster_key, family_span, user_key};
use nokv_client::{Bytes, Client, ClusterError, Mutation, NextStep, Result, Span, put, unix_ms};

use crate::{CfId, Expiry};

const PREFIX: &[u8] = b"!redis:ttl!";
/// Transactions that run at the same time. Each holds one value.
const AT_ONCE: usize = 32;
/// How often a transaction begins again after a conflict.
const RETRIES_MAX: usize = 100;
/// Redis counts milliseconds in 63 bits.
const UNIX_MS_MAX: u64 = i64::MAX as u64;

/// What became of the TTL keys.
#[derive(Debug, Default, Clone, Copy)]
pub struct Report {
    /// Their keys have an expiry now.
    pub converted: u64,
    /// Their keys were overdue, and are deleted.
    pub expired: u64,
    /// They were deleted without an effect: the key is missing, is no string or has an expiry already, or the time is 0.
    pub unused: u64,
    /// They stay, because their values are no times. The old gateway ignores them, too.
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

/// Converts all TTL keys. `progress` is told how many are done. After an error, call it again.
pub fn convert(client: &Client, progress: &mut dyn FnMut(u64)) -> Result<Report> {
    let (mut report, mut done) = (Report::default(), 0);
    let mut rest = Some(Span { keys_only: true, ..family_span(CfId::DEFAULT, PREFIX, b"", None)? });
    while let Some(span) = rest {
        let page = client.wait(client.cluster().scan(0, &span, 0))?;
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
