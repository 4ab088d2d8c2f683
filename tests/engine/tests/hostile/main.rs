//! Replays the corpus of hostile bytes and mutants of it, and counts the memory that each input makes a
//! decoder hold: a program of its own, because of its allocator.
#![cfg(feature = "skiplist")]
#![allow(missing_docs)]

mod corpus;
mod meter;
mod targets;

use nokv_harness::hostile::TARGETS;

targets::tests! {
    varint, names, batch, value_ptr, value_log, current, manifest, journal_record, envelope, walfs_segment,
    walfs_index, walfs_truncation, filter, table_props, table_index, range_deletes, table_footer, stored_block, block,
    table_file, ingest, log, segment_file, record_log, journal, batch_log, manifest_files, open, repair, options,
    ops,
}
