//! Bank transfers that leave a receipt beside each account, so that the data alone shows which of them are
//! partial.
//!
//! ```text
//! account-NN         the balance; an account starts at 0
//! account-NN/START   the amount, the number of each account in the transfer, padding
//! ```
//! Regions must be split only at accounts.

use std::collections::{BTreeMap, BTreeSet};

use nokv_client::space::FIRST_KEY;
use nokv_client::{Bytes, Cluster, Net, Result, Span};
use nokv_sim::Rng;

pub const ACCOUNTS: u64 = 100;

pub fn account(number: u64) -> Bytes {
    format!("\x01account-{number:02}").into()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("text")
}

/// Moves money among two or three accounts. Returns the transaction's start timestamp.
pub async fn transfer<N: Net>(cluster: &Cluster<N>, rng: &mut Rng) -> Result<u64> {
    let (count, mut numbers) = (2 + rng.below(2) as usize, Vec::new());
    while numbers.len() < count {
        let number = rng.below(ACCOUNTS);
        numbers.extend((!numbers.contains(&number)).then_some(number));
    }
    let keys: Vec<Bytes> = numbers.iter().copied().map(account).collect();
    let numbers = numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(" ");
    let mut txn = cluster.begin().await?;
    let (balances, start) = (txn.get_many(&keys).await?, txn.start());
    let share = 1 + rng.below(9) as i64;
    for (index, (key, old)) in keys.into_iter().zip(balances).enumerate() {
        let amount = if index == 0 { share * (1 - count as i64) } else { share };
        let old: i64 = old.map_or(0, |old| text(&old.value).parse().expect("a balance"));
        // A few receipts are large enough for the value log.
        let padding = "x".repeat(if rng.chance(20) { 9_000 } else { 100 });
        txn.put(format!("{}/{start}", text(&key)).into(), format!("{amount} {numbers} {padding}").into());
        txn.put(key, (old + amount).to_string().into());
    }
    txn.commit().await.map(|_| start)
}

/// The transfers in a cluster, by start timestamp.
#[derive(Debug, Default)]
pub struct Books {
    pub whole: BTreeSet<u64>,
    pub partial: BTreeSet<u64>,
    /// The accounts that lack their part of each transfer.
    pub lacking: BTreeMap<u64, Vec<Bytes>>,
    pub receipts: BTreeSet<Bytes>,
    pub sum: i64,
}

/// The start timestamp and the value of each lock that a report lists as committed, by key.
pub type CommittedLocks = BTreeMap<String, (u64, String)>;

async fn read_all<N: Net>(cluster: &Cluster<N>) -> BTreeMap<String, String> {
    let (mut rows, mut rest) = (BTreeMap::new(), Some(Span { start: FIRST_KEY, ..Span::default() }));
    while let Some(span) = rest {
        let page = cluster.scan(0, &span, 0).await.expect("a scan");
        for pair in page.pairs {
            rows.insert(text(&pair.key).to_owned(), text(&pair.value.expect("a value").value).to_owned());
        }
        rest = page.rest;
    }
    rows
}

/// Reads all accounts, and checks that each balance is the sum of its receipts.
///
/// A reader commits only the lock that it meets. So a transfer may have reached a balance but not its
/// receipt, or the reverse. The report must then list the other one in `locks`.
pub async fn books<N: Net>(cluster: &Cluster<N>, locks: &CommittedLocks) -> Books {
    let (mut books, mut unexplained, mut parts) = (Books::default(), BTreeMap::new(), BTreeMap::new());
    let numbers = |value: &str| value.split(' ').map_while(|word| word.parse().ok()).collect::<Vec<i64>>();
    let mut rows = read_all(cluster).await;
    books.sum = rows.iter().filter(|(key, _)| !key.contains('/')).map(|(_, value)| numbers(value)[0]).sum();
    books.receipts = rows.keys().filter(|key| key.contains('/')).cloned().map(Bytes::from).collect();
    for (key, (start, value)) in locks {
        let other = key.split_once('/').map_or_else(|| format!("{key}/{start}"), |(name, _)| name.to_owned());
        if locks.get(&other).is_none_or(|(locked_by, _)| locked_by != start) {
            rows.insert(key.clone(), value.clone());
        }
    }
    for (key, value) in &rows {
        let numbers = numbers(value);
        if let Some((name, start)) = key.split_once('/') {
            *unexplained.entry(name).or_insert(0) -= numbers[0];
            let all = || numbers[1..].iter().map(|number| account(*number as u64)).collect::<Vec<_>>();
            let lacking = parts.entry(start.parse::<u64>().expect("a timestamp")).or_insert_with(all);
            lacking.retain(|key| text(key) != name);
        } else {
            *unexplained.entry(key.as_str()).or_insert(0) += numbers[0];
        }
    }
    unexplained.retain(|_, rest| *rest != 0);
    assert!(unexplained.is_empty(), "balances differ from receipts: {unexplained:?}");
    for (start, lacking) in parts {
        if lacking.is_empty() { &mut books.whole } else { &mut books.partial }.insert(start);
        books.lacking.insert(start, lacking);
    }
    assert!(books.sum == 0 || !books.partial.is_empty(), "whole transfers add up to {}", books.sum);
    books
}
