//! The load generator, the man page and shell completions.

use std::path::PathBuf;

use clap::{Args, ValueHint};

use crate::session::Session;
use crate::store::{Backend, Failure, Result};

pub(crate) mod man;
pub(crate) mod workload;

/// `nokv completions`.
#[derive(Debug, Args)]
pub struct Completions {
    /// Shell to generate the script for
    #[arg(value_enum)]
    pub shell: clap_complete::Shell,
}

/// `nokv man`.
#[derive(Debug, Args)]
pub struct ManArgs {
    /// Write one man page per command to this directory instead
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub dir: Option<PathBuf>,
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn man(&mut self, args: &ManArgs) -> Result<()> {
        let Some(dir) = &args.dir else {
            let page = man::page().map_err(|e| Failure::output(&e))?;
            return self.out.write_all(&page).map_err(|e| Failure::output(&e));
        };
        let pages = man::write_pages(dir).map_err(|error| {
            let what = format!("cannot write the man pages ({error})");
            Failure::new(
                what,
                dir.display().to_string(),
                "check the path, its permissions and the free disk space",
            )
        })?;
        self.answer(&serde_json::json!({ "pages": pages }))
    }
}
