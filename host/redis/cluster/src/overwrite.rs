//! Plain writes from the command line to keys that may hold Redis data. Such a write also removes the old
//! value's collection elements and expiry rows.
//!
//! | step | state after an interruption following this step |
//! |---|---|
//! | a. in one transaction: apply the writes, delete the expiry rows, and write a `building` record for each collection | orphaned elements; the next Redis server to start finds the record and removes them |
//! | b. delete the elements, one page at a time | as after a |
//! | c. delete the record | nothing is left over |
//!
//! Step a conflicts with any concurrent change of its keys, so a collection that is renamed in the meantime
//! keeps its elements.

use nokv_client::space::front::SYSTEM;
use nokv_client::{
    Bytes, Cluster, ClusterError, Mutation, Net, NextStep, Result, Span, Txn, Value, delete, put,
};
use nokv_core::formats::redis::{self, SYSTEM_BUILDING};
use nokv_proto::attached;

use crate::rows::{Expiry, elements_of, name_of};

/// The maximum number of retries after a transaction conflict.
const RETRIES_MAX: usize = 100;
/// The number of keys in the first batch read. Batches grow while their values total less than
/// [`READ_BYTES`].
const FIRST_READ_KEYS: usize = 16;
const READ_BYTES: usize = 1 << 20;

/// A collection to delete: the `building` record that marks it for cleanup, and the key ranges of its rows.
type Collection = (Mutation, [Span; 2]);

/// The auxiliary Redis rows that belong to the values being overwritten.
#[derive(Default)]
struct Leftovers {
    /// The keys of all rows that may hold the expiry of an overwritten value.
    expiry_rows: Vec<Bytes>,
    collections: Vec<Collection>,
}

impl Leftovers {
    fn add(&mut self, key: &[u8], old: &Value) -> nokv_db::Result<()> {
        let Some((space, name)) = name_of(key) else { return Ok(()) };
        if old.expires_at != 0 && name.len() <= redis::NAME_BYTES_MAX {
            let Expiry { colocated, separate } = Expiry::of(&redis::expiry_key(space, old.expires_at, name))?;
            self.expiry_rows.extend([attached::index_entry(&separate).into(), colocated, separate]);
        }
        if let Some(elements) = elements_of(space, name, old)? {
            let record = SYSTEM.key(&[SYSTEM_BUILDING, &elements.number.to_be_bytes()].concat())?;
            let value = elements.home.map_or(vec![space], |home| attached::with_home(Some(home), &[space]));
            self.collections.push((put(record, value), elements.spans));
        }
        Ok(())
    }

    /// Collects the auxiliary rows of `keys` as of timestamp `at`.
    async fn find<N: Net>(cluster: &Cluster<N>, at: u64, mut keys: &[Bytes]) -> Result<Self> {
        let mut found = Self::default();
        let mut count = FIRST_READ_KEYS;
        while !keys.is_empty() {
            let (some, rest) = keys.split_at(count.min(keys.len()));
            let values = cluster.stored(at, some).await?;
            for (key, old) in some.iter().zip(&values) {
                found.add(key, old).map_err(|error| ClusterError::Invalid(error.to_string()))?;
            }
            let is_small = values.iter().map(|old| old.value.len()).sum::<usize>() < READ_BYTES;
            keys = rest;
            count = if is_small { 4 * count } else { count };
        }
        Ok(found)
    }
}

/// Commits the writes (step a), and returns the collections whose elements must still be deleted.
async fn replace<N: Net>(
    mut txn: Txn<N>,
    cluster: &Cluster<N>,
    mutations: &[Mutation],
) -> Result<Vec<Collection>> {
    let keys: Vec<Bytes> = mutations.iter().map(|mutation| mutation.key.clone()).collect();
    let Leftovers { expiry_rows, collections } = Leftovers::find(cluster, txn.start(), &keys).await?;
    if expiry_rows.is_empty() && collections.is_empty() {
        // There are no auxiliary rows, so use a blind write, which never conflicts.
        return cluster.write(mutations.to_vec()).await.map(|_| Vec::new());
    }
    for (row, value) in expiry_rows.iter().zip(txn.get_many(&expiry_rows).await?) {
        if value.is_some() {
            txn.delete(row.clone());
        }
    }
    let records = collections.iter().map(|(record, _)| record);
    mutations.iter().chain(records).for_each(|mutation| txn.write(mutation.clone()));
    txn.commit().await.map(|_| collections)
}

/// Deletes a collection's elements and then its `building` record (steps b and c).
async fn remove<N: Net>(cluster: &Cluster<N>, record: Bytes, spans: [Span; 2]) -> Result<()> {
    for span in spans {
        let mut rest = Some(Span { keys_only: true, with_expired: true, ..span });
        while let Some(span) = rest {
            let page = cluster.scan_stored(0, &span, 0).await?;
            cluster.write(page.pairs.into_iter().map(|pair| delete(pair.key)).collect()).await?;
            rest = page.rest;
        }
    }
    // ORDER: delete the `building` record only after the last element.
    cluster.write(vec![delete(record)]).await.map(drop)
}

/// Applies `mutations` atomically, like [`Cluster::write`], and removes the Redis rows of the overwritten
/// values.
pub async fn write<N: Net>(cluster: &Cluster<N>, mutations: Vec<Mutation>) -> Result<()> {
    let mut retries = 0;
    let (start, collections) = loop {
        let txn = cluster.begin().await?;
        let start = txn.start();
        match replace(txn, cluster, &mutations).await {
            Err(error) if error.next_step() == NextStep::BeginAgain && retries < RETRIES_MAX => retries += 1,
            // A token limited to a key range cannot access the auxiliary Redis rows, but may still write its
            // own keys.
            Err(ClusterError::Denied { .. }) => return cluster.write(mutations).await.map(drop),
            result => break (start, result?),
        }
    };
    for (record, spans) in collections {
        // The keys are already committed, so the error must not claim that the write had no effect.
        let unfinished = |why| ClusterError::OutcomeUnknown { start, why: Box::new(why) };
        remove(cluster, record.key, spans).await.map_err(unfinished)?;
    }
    Ok(())
}
