//! Values of JSON text. LZ4 finds many short matches in them, which take longer to decode than a run of
//! zeros.

use nokv_bench::workload::record::Rng;

const WORDS: [&str; 16] = [
    "amber", "basket", "copper", "delta", "engine", "forest", "garden", "harbour", "island", "jacket",
    "kettle", "lantern", "meadow", "needle", "orchard", "pepper",
];

/// Fills `value`, of at least 256 bytes, with an object. Its first 32 bytes depend on `hash` and `nonce`.
pub fn fill(hash: u64, nonce: u64, value: &mut [u8]) {
    let mut rng = Rng(hash ^ nonce);
    let id = rng.next_u64();
    let [first, last, city, tag, other_tag] = [(); 5].map(|()| WORDS[rng.next_u64() as usize % WORDS.len()]);
    let [account, cents, seconds] = [100_000, 1_000_000, 30_000_000].map(|end| rng.next_u64() % end);
    let created_at = 1_700_000_000 + seconds;
    let mut text = format!(
        r#"{{"order":"{id:016x}{hash:016x}","account":{account},"name":"{first} {last}","city":"{city}","#
    );
    text += &format!(
        r#""total_cents":{cents},"created_at":{created_at},"tags":["{tag}","{other_tag}"],"note":""#
    );

    let end = value.len() - 2;
    while text.len() < end {
        text += WORDS[rng.next_u64() as usize % WORDS.len()];
        text.push(' ');
    }
    text.truncate(end);
    text += "\"}";
    value.copy_from_slice(text.as_bytes());
}
