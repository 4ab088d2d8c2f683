//! Random options from a seed. Sizes are small, so that little data triggers all background work. Each open
//! uses different options.

use std::path::Path;
use std::time::Duration;

use nokv_db::{Compression, MemTableEngine, Options, StdFs};
use nokv_testkit::Rng;

use super::mix;

/// Options number `n` of a seed.
pub fn options(dir: &Path, seed: u64, n: u64) -> Options {
    let mut rng = Rng::new(mix(mix(seed, 909), n));
    let mut options = Options::new(dir);
    options.mem_table_bytes = rng.choose(&[64 << 10, 96 << 10, 200 << 10]);
    options.mem_table_engine = engine(&mut rng);
    options.sealed_mem_tables_max = rng.choose(&[1, 2, 3]);
    options.wal_segment_bytes = rng.choose(&[256 << 10, 256 << 10, 320 << 10]);
    options.sync_writes = rng.one_in(8);
    options.manifest_sync = !rng.one_in(3);
    options.manifest_rewrite_threshold_bytes = rng.choose(&[600, 8 << 10, 4 << 20]);
    options.write_batch_max_count = rng.choose(&[1, 4, 64]);
    options.value_threshold_bytes = rng.choose(&[0, 256, 1024, 4096]);
    options.value_log_segment_bytes = rng.choose(&[64 << 10, 128 << 10]);
    options.value_log_bucket_count = rng.choose(&[1, 2, 4]);
    options.value_log_hot_bucket_count = 0;
    options.value_log_gc_interval = rng.choose(&[Duration::ZERO, Duration::from_millis(20)]);
    options.value_log_gc_discard_ratio = 0.2;
    options.table_bytes = rng.choose(&[8 << 10, 64 << 10]);
    options.block_bytes = rng.choose(&[512, 4096]);
    options.compression = if cfg!(feature = "lz4") {
        rng.choose(&[Compression::None, Compression::Lz4])
    } else {
        Compression::None
    };
    options.block_cache_bytes = rng.choose(&[0, 64 << 10, 1 << 20]);
    options.open_files_max = rng.choose(&[2, 8, 64]);
    options.num_compactors = rng.choose(&[1, 2]);
    options.level0_compaction_tables = rng.choose(&[1, 2, 4]);
    options.level_base_bytes = rng.choose(&[16 << 10, 128 << 10]);
    options.level_multiplier = rng.choose(&[2, 4]);
    options.hot_ring_enabled = rng.one_in(4);
    options.wal_auto_gc_interval = rng.choose(&[Duration::ZERO, Duration::from_millis(10)]);
    options
}

fn engine(rng: &mut Rng) -> MemTableEngine {
    #[cfg(feature = "art")]
    return rng.choose(&[MemTableEngine::Skiplist, MemTableEngine::Art]);
    #[cfg(not(feature = "art"))]
    return rng.choose(&[MemTableEngine::Skiplist]);
}

/// The file system of open number `n`: mostly with maps.
pub fn file_system(seed: u64, n: u64) -> StdFs {
    if Rng::new(mix(mix(seed, 910), n)).one_in(6) { StdFs::without_maps() } else { StdFs::new() }
}
