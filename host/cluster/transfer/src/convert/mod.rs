//! Converts between a cluster and an embedded database.
//!
//! ```text
//! export     from a cluster to an embedded database
//! separate   converts co-located Redis rows for that
//! promote    from an embedded database to the first node of a cluster
//! ```

pub(crate) mod export;
pub(crate) mod promote;
pub(crate) mod separate;
