//! Suites of the engine and the handle. One program: the engine is compiled once for all of them.
#![allow(missing_docs)]

mod cache_loan;
mod cache_warming;
mod call_order;
mod changes;
mod checkpoints;
mod chunked_strings;
mod concurrent;
mod crash;
mod crash_found;
mod damage;
#[cfg(unix)]
mod directory;
mod erasure;
mod error_kinds;
mod family_options;
mod fault;
mod fault_found;
mod flush_values;
mod full_volume;
mod glimpse;
mod golden;
mod handle;
mod hostile_found;
mod hot_keys;
mod large_transactions;
#[cfg(unix)]
mod linked_tree;
mod log_ahead;
mod log_footprint;
mod many_databases;
mod model;
mod model_found;
mod options_bounds;
mod options_effect;
mod options_manifest_sync;
mod options_page;
mod options_toml;
mod options_writes;
mod panics;
mod parent_sync;
mod priority;
mod read_modes;
mod reference_api;
mod repair;
mod repair_order;
mod scan_compaction;
mod scan_runs;
mod serializable;
mod short_runs;
mod slow_calls;
mod stats_causes;
mod stats_names;
mod stats_reference;
#[cfg(feature = "skiplist")]
mod store;
mod tombstones;
mod transactions;
mod typed_crash;
mod typed_golden;
mod typed_records;
mod value_compression;
mod value_log_gc;
mod value_log_shrink;
mod value_reuse;
mod watchdog_log;
