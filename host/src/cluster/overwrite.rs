//! Plain writes to keys that the Redis server may own: they also remove the key's elements and its expiry rows.
//!
//! Who may call it: the command line.
//!
//! | step | an interruption after it leaves |
//! |---|---|
//! | a. one transaction: the writes, deletes of the expiry rows, and a `building` record for each collection | elements that no key names; the next Redis server that starts finds the record and removes them |
//! | b. the elements, a page at a time | the same |
//! | c. the record | nothing |
//!
//! Step a conflicts with any change of its keys. So a collection that is renamed meanwhile keeps its elements.

use nokv_client::space::front::SYSTEM;
use nokv_client::{
    Bytes, Cluster, ClusterError, Mutation, Net, NextStep, Result, Span, Txn, Value, delete, put,
};
use nokv_core::formats::redis::{self, SYSTEM_BUILDING};
use nokv_proto::attached;

use super::redis_rows::{Expiry, elements_of, name_of};

/// How often a transaction begins again after a conflict.
const RETRIES_MAX: usize = 100;
/// Keys of the first read. Reads grow while their values take less than [`READ_BYTES`].
const FIRST_READ_KEYS: usize = 16;
const READ_BYTES: usize = 1 << 20;

/// The `building` record of a collection, and the ranges of its rows.
type Collection = (Mutation, [Span; 2]);

/// What belongs to the old values of some keys.
#[derive(Default)]
struct Leftovers {
    /// Rows that may hold their expiries.
    expiry_rows: Vec<Bytes>,
    collections: Vec<Collection>,
}

impl Leftovers {
    fn add(&mut self, key: &[u8], old: &Value) -> crate::Result<()> {
        let Some((space, name)) = name_of(key) else { return Ok(()) };
        if old.expires_at != 0 && name.len() <= redis::NAME_BYTES_MAX {
            let Expiry { colocated, separate } = Expiry::of(&redis::expiry_key(space, old.expires_at, name))?;
            self.expiry_rows.extend([attached::hint(&separate).into(), colocated, separate]);
        }
        if let Some(elements) = elements_of(space, name, old)? {
            let record = SYSTEM.key(&[SYSTEM_BUILDING, &elements.number.to_be_bytes()].concat())?;
            let value = elements.home.map_or(vec![space], |home| attached::with_home(Some(home), &[space]));
            self.collections.push((put(record, value), elements.spans));
        }
        Ok(())
    }

    /// Those of `keys` at a timestamp.
    async fn find<N: Net>(cluster: &Cluster<N>, at: u64, mut keys: &[Bytes]) -> Result<Self> {
        let (mut found, mut count) = (Self::default(), FIRST_READ_KEYS);
        while !keys.is_empty() {
            let (some, rest) = keys.split_at(count.min(keys.len()));
            let values = cluster.stored(at, some).await?;
            for (key, old) in some.iter().zip(&values) {
                found.add(key, old).map_err(|error| ClusterError::Invalid(error.to_string()))?;
            }
            let is_small = values.iter().map(|old| old.value.len()).sum::<usize>() < READ_BYTES;
            (keys, count) = (rest, if is_small { 4 * count } else { count });
        }
        Ok(found)
    }
}

/// Step a. Gives the collections that are left to remove.
async fn replace<N: Net>(
    mut txn: Txn<N>,
    cluster: &Cluster<N>,
    mutations: &[Mutation],
) -> Result<Vec<Collection>> {
    let keys: Vec<Bytes> = mutations.iter().map(|mutation| mutation.key.clone()).collect();
    let Leftovers { expiry_rows, collections } = Leftovers::find(cluster, txn.start(), &keys).await?;
    if expiry_rows.is_empty() && collections.is_empty() {
        // A plain write never conflicts.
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

/// Steps b and c.
async fn remove<N: Net>(cluster: &Cluster<N>, record: Bytes, spans: [Span; 2]) -> Result<()> {
    for span in spans {
        let mut rest = Some(Span { keys_only: true, with_expired: true, ..span });
        while let Some(span) = rest {
            let page = cluster.scan(0, &span, 0).await?;
            cluster.write(page.pairs.into_iter().map(|pair| delete(pair.key)).collect()).await?;
            rest = page.rest;
        }
    }
    // ORDER: after the last element.
    cluster.write(vec![delete(record)]).await.map(drop)
}

/// Writes all of `mutations` or none, as [`Cluster::write`] does.
pub async fn write<N: Net>(cluster: &Cluster<N>, mutations: Vec<Mutation>) -> Result<()> {
    let mut retries = 0;
    let (start, collections) = loop {
        let txn = cluster.begin().await?;
        let start = txn.start();
        match replace(txn, cluster, &mutations).await {
            Err(error) if error.next_step() == NextStep::BeginAgain && retries < RETRIES_MAX => retries += 1,
            // A token for a key range has no right to the Redis server's rows. It may still write its own keys.
            Err(ClusterError::Denied { .. }) => return cluster.write(mutations).await.map(drop),
            result => break (start, result?),
        }
    };
    for (record, spans) in collections {
        // The keys are written, so the error must not say that nothing was.
        let unfinished = |why| ClusterError::OutcomeUnknown { start, why: Box::new(why) };
        remove(cluster, record.key, spans).await.map_err(unfinished)?;
    }
    Ok(())
}
