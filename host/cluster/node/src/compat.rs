//! Deprecated aliases of renamed public items.

use std::path::Path;

use serde_json::Value as Json;

use crate::local::{Local, NodeSpec, read_nodes};

/// Former name of [`NodeSpec`].
#[deprecated(note = "renamed to `NodeSpec`")]
pub type Place = NodeSpec;

/// Former name of [`read_nodes`].
#[deprecated(note = "renamed to `read_nodes`")]
pub fn told(dir: &Path) -> Vec<Json> {
    read_nodes(dir)
}

impl Local {
    /// Former name of [`Self::nodes`].
    #[deprecated(note = "renamed to `nodes`")]
    pub fn places(&self) -> impl Iterator<Item = &NodeSpec> {
        self.nodes()
    }
}
