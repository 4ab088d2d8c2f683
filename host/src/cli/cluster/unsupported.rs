//! Stubs of the cluster commands for builds without the feature `cluster`. Each returns an error.

use std::io::Write;
use std::path::Path;

use super::{ClusterArgs, PdArgs, ServeArgs};
use crate::cli::Session;
use crate::cli::args::Cli;
use crate::cli::key_flags::KeyFlags;
use crate::cli::store::{Backend, Failure, Result};

pub(super) fn missing<T>(what: &str) -> Result<T> {
    let next = "build nokv with the feature cluster: cargo build --release --features cluster";
    Err(Failure::new("this build of nokv does not support clusters", what, next))
}

pub(in crate::cli) fn run(
    _: &str,
    _: &Cli,
    _: KeyFlags,
    _: (&mut dyn Write, &mut dyn Write),
    _: bool,
    _: Option<u64>,
) -> Result<()> {
    missing("--cluster or NOKV_CLUSTER")
}

impl<B: Backend> Session<'_, B> {
    pub(in crate::cli) fn serve_node(
        &mut self,
        _: Option<&Path>,
        _: Option<&str>,
        _: &ServeArgs,
    ) -> Result<()> {
        missing("nokv serve")
    }

    pub(in crate::cli) fn serve_pd(&mut self, _: &Cli, _: &PdArgs) -> Result<()> {
        missing("nokv pd")
    }

    pub(in crate::cli) fn cluster(&mut self, _: &Path, _: &ClusterArgs) -> Result<()> {
        missing("nokv cluster")
    }
}
