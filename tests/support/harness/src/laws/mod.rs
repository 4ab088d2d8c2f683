//! The conformance checks ("laws") of the extension traits, re-exported from `nokv-conformance`.

pub use nokv_conformance::{index, vfs};
