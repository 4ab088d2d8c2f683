//! The certificate authorities of a cluster and of its applications, kept in a directory.

mod authority;
mod directory;
mod revoke;

pub use authority::{Authority, CA, Entry, REDIS_CA, REKEYED, Role};
pub use directory::Directory;
pub use revoke::revoke;
