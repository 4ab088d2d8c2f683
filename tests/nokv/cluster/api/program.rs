//! The Rust examples of the guide. A test compares the two texts.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use nokv::cluster::{AsyncClient, AsyncTransaction, Event};
use nokv::{CfId, Expiry, IterOptions, Result, Seq};

const CF: CfId = CfId::DEFAULT;

async fn balance(tx: &mut AsyncTransaction, account: &str) -> Result<i64> {
    let entry = tx.get(CF, account).await?;
    Ok(entry.and_then(|entry| entry.value[..].try_into().ok()).map_or(0, i64::from_be_bytes))
}

/// Moves an amount between two accounts. Returns false if the first has too little.
pub async fn transfer(db: &AsyncClient, from: &str, to: &str, amount: i64) -> Result<bool> {
    let moved = db.transaction(async |mut tx| {
        let left = balance(&mut tx, from).await? - amount;
        if left >= 0 {
            tx.set(CF, from, left.to_be_bytes())?;
            let received = balance(&mut tx, to).await? + amount;
            tx.set(CF, to, received.to_be_bytes())?;
        }
        Ok(left >= 0)
    });
    Ok(moved.await?.0)
}

/// Takes a lock for ten seconds. Returns its fencing token, or `None` if it is held.
pub async fn lock(db: &AsyncClient, name: &str) -> Result<Option<Seq>> {
    let taken = db.transaction(async |mut tx| {
        let is_free = tx.get(CF, name).await?.is_none();
        if is_free {
            tx.set_with_ttl(CF, name, "held", Expiry::In(Duration::from_secs(10)))?;
        }
        Ok(is_free)
    });
    let (is_taken, version) = taken.await?;
    Ok(is_taken.then_some(version))
}

/// Fills `cache` with the keys below `config/`, and keeps it fresh.
pub async fn follow(db: &AsyncClient, cache: &Mutex<BTreeMap<Vec<u8>, Vec<u8>>>) -> Result<()> {
    let range = IterOptions { prefix: Some(b"config/".to_vec()), ..Default::default() };
    let mut snapshot = db.begin().await?;
    let rows = snapshot.scan(&range, usize::MAX).await?;
    *cache.lock().unwrap() = rows.into_iter().map(|(key, entry)| (key, entry.value.to_vec())).collect();

    let mut watch = db.watch(&range, snapshot.position()).await?;
    drop(snapshot); // an open snapshot keeps old versions on the nodes
    loop {
        for event in watch.next().await? {
            match event {
                Event::Put(key, entry) => cache.lock().unwrap().insert(key, entry.value.to_vec()),
                Event::Delete(key) | Event::Update(key) => cache.lock().unwrap().remove(&key),
            };
        }
    }
}
