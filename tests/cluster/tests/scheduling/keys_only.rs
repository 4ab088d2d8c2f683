//! Keys-only scans of values that are in the value log.

use nokv_client::Mutation;

use super::*;

#[test]
fn a_keys_only_scan_sees_the_expiry_and_deletion_of_large_values() {
    const LATER: u64 = 1 << 44;
    let mut clients = regions(1, WorldOptions::default());
    let page = with(&mut clients, async |cluster| {
        for (number, expires_at) in [(0, 0), (1, LATER), (2, 1), (3, 0)] {
            cluster
                .write(vec![Mutation { expires_at, ..put(key(number), value(number).repeat(20)) }])
                .await?;
        }
        cluster.write(vec![delete(key(3))]).await?;
        let span = Span { start: key(0), end: key(4), keys_only: true, ..Span::default() };
        cluster.scan(0, &span, 0).await
    });
    let values = page.expect("a page").pairs.into_iter().filter_map(|pair| pair.value);
    let found: Vec<_> = values.map(|value| (value.value.len(), value.expires_at)).collect();
    assert_eq!(found, [(0, 0), (0, LATER)]);
}
