//! An empty type, kept for a public field of the server's state. The keyspace counts the keys that expire.

/// Holds nothing.
#[derive(Debug, Default)]
pub struct Expiring(());
