//! Stubs of the cluster commands for builds without the feature `cluster`. Each returns an error.

use std::io::Write;
use std::path::Path;

use super::{ClusterArgs, PdArgs, ServeArgs};
use crate::args::Cli;
use crate::session::Session;
use crate::store::{Backend, Failure, Result};

pub(super) fn missing<T>(what: &str) -> Result<T> {
    let next = "build nokv with the feature cluster: cargo build --release --features cluster";
    Err(Failure::new("this build of nokv does not support clusters", what, next))
}

pub(crate) fn run(_: &str, _: &Cli, _: &mut dyn Write, _: &mut dyn Write, _: bool) -> Result<()> {
    missing("--cluster or NOKV_CLUSTER")
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn serve_node(&mut self, _: Option<&Path>, _: Option<&str>, _: &ServeArgs) -> Result<()> {
        missing("nokv serve")
    }

    pub(crate) fn serve_pd(&mut self, _: &Cli, _: &PdArgs) -> Result<()> {
        missing("nokv pd")
    }

    pub(crate) fn cluster(&mut self, _: &Path, _: &ClusterArgs) -> Result<()> {
        missing("nokv cluster")
    }
}
