//! Transactions that contend for one key. Prints contention figures.

use futures_util::future::try_join_all;
use nokv_client::NextStep;

use super::*;

/// Adds a byte to a key, and thinks for so long in between. Gives the tries that it took, if a hundred do.
async fn append(cluster: &Cluster<SimNet>, think_ms: u64) -> Result<Option<u64>, ClusterError> {
    for tries in 1..=100 {
        let mut txn = cluster.begin().await?;
        let old = txn.get(key(0)).await?.unwrap_or_default().value;
        cluster.net().sleep(think_ms).await;
        txn.put(key(0), [&old[..], b"+"].concat().into());
        match txn.commit().await {
            Err(error) if error.next_step() == NextStep::BeginAgain => {
                cluster.net().sleep(cluster.net().random() % (20 << tries.min(4))).await
            }
            result => return result.map(|_| Some(tries)),
        }
    }
    Ok(None)
}

#[test]
fn contending_transactions_do_not_starve() {
    for rivals in [2, 8, 32] {
        let mut clients = regions(1, WorldOptions::default());
        let (tries, found) = with(&mut clients, async move |cluster| {
            let tries = try_join_all((0..rivals).map(|_| append(&cluster, 0))).await?;
            Ok((tries, cluster.get(key(0)).await?))
        })
        .expect("written");
        assert_eq!(found.expect("a value").value.len(), rivals);
        let tries: Vec<u64> = tries.into_iter().flatten().collect();
        println!(
            "{rivals} rivals: {} tries in all, at most {:?}",
            tries.iter().sum::<u64>(),
            tries.iter().max()
        );
    }
}

#[test]
fn a_transaction_that_is_slower_than_the_writers_of_its_key_never_overwrites_them() {
    let mut clients = regions(1, WorldOptions::default());
    let writer = clients.client(ClusterOptions::default());
    clients.spawn(async move {
        while writer.write(vec![put(key(0), "")]).await.is_ok() {
            writer.net().sleep(100).await;
        }
    });
    assert!(with(&mut clients, async |cluster| append(&cluster, 10).await).expect("written").is_some());
    assert_eq!(with(&mut clients, async |cluster| append(&cluster, 200).await), Ok(None));
}
