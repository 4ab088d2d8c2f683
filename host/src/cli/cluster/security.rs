//! The flags for TLS and tokens of a cluster, and `nokv token`.
//!
//! The flags become the credentials of the process before a command that uses a cluster runs. So all its clients and nodes have
//! them. Flags and environment variables name files: no secret stands in a command line.

use std::path::PathBuf;

use clap::{Args, ValueHint};

use crate::cli::Session;
use crate::cli::store::{Backend, Result};
#[cfg(feature = "cluster")]
use crate::{
    cli::store::Failure,
    cluster::{CredentialFiles, Credentials, tokens},
};

const HEADING: &str = "Cluster security";

/// What this process shows to the nodes of a cluster, and whom it trusts.
#[derive(Debug, Args)]
pub struct CredentialArgs {
    /// Use TLS with the nodes, and trust the authorities in this file (PEM) [env: NOKV_CLUSTER_CA]
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(help_heading = HEADING, hide_short_help = true)]
    pub cluster_ca: Option<PathBuf>,

    /// Certificate chain of this node or client (PEM) [env: NOKV_CLUSTER_CERT]
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(help_heading = HEADING, hide_short_help = true)]
    pub cluster_cert: Option<PathBuf>,

    /// Private key of that certificate (PEM) [env: NOKV_CLUSTER_KEY]
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(help_heading = HEADING, hide_short_help = true)]
    pub cluster_key: Option<PathBuf>,

    /// File with the token of this client [env: NOKV_TOKEN_FILE]
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(help_heading = HEADING, hide_short_help = true)]
    pub token_file: Option<PathBuf>,
}

/// Which clients a node lets in.
#[derive(Debug, Clone, Default, Args)]
pub struct AccessArgs {
    /// Ask clients for a token of this list, which `nokv token` writes [env: NOKV_TOKENS]
    ///
    /// Needs TLS. Changes of the file count without a restart. Without a list, a node with TLS asks clients for a certificate.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = HEADING)]
    pub tokens: Option<PathBuf>,

    /// Ask clients for a certificate even if they have a token
    #[arg(long, help_heading = HEADING)]
    pub require_client_cert: bool,
}

/// `nokv token`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  nokv token --tokens tokens.txt shop 'write:shop/*' 'read:prices/*' > shop.token")]
pub struct TokenArgs {
    /// What the list and error messages call the token
    pub name: String,

    /// `read`, `write` or `admin` for all keys; for some, add `:PREFIX*`, `:START..END` or `:KEY`
    #[arg(value_name = "RIGHT", required = true)]
    pub rights: Vec<String>,

    /// The list of the nodes; created if it is missing
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub tokens: PathBuf,
}

#[cfg(feature = "cluster")]
fn or_variable(flag: &Option<PathBuf>, name: &str) -> Option<PathBuf> {
    flag.clone().or_else(|| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from))
}

impl CredentialArgs {
    /// Makes them the credentials of this process.
    pub(in crate::cli) fn install(&self) -> Result<()> {
        #[cfg(feature = "cluster")]
        Credentials::load(CredentialFiles {
            ca: or_variable(&self.cluster_ca, "NOKV_CLUSTER_CA"),
            cert: or_variable(&self.cluster_cert, "NOKV_CLUSTER_CERT"),
            key: or_variable(&self.cluster_key, "NOKV_CLUSTER_KEY"),
            token: or_variable(&self.token_file, "NOKV_TOKEN_FILE"),
        })
        .map_err(|error| Failure::new(error.to_string(), "credentials", CHECK_CREDENTIALS))?
        .set_for_process();
        Ok(())
    }
}

/// What people can do when credentials are wrong.
#[cfg(feature = "cluster")]
pub(super) const CHECK_CREDENTIALS: &str =
    "check --cluster-ca, --cluster-cert, --cluster-key and --token-file, or their environment variables";

#[cfg(feature = "cluster")]
impl AccessArgs {
    /// The list of tokens, if there is one.
    pub(super) fn tokens(&self) -> Option<PathBuf> {
        or_variable(&self.tokens, "NOKV_TOKENS")
    }
}

impl<B: Backend> Session<'_, B> {
    #[cfg(not(feature = "cluster"))]
    pub(in crate::cli) fn token(&mut self, _: &TokenArgs) -> Result<()> {
        super::run::missing("nokv token")
    }

    #[cfg(feature = "cluster")]
    pub(in crate::cli) fn token(&mut self, args: &TokenArgs) -> Result<()> {
        let token = tokens::make(&args.name, &args.rights)
            .map_err(|what| Failure::new(what, "command line", "nokv token --help has an example"))?;
        // ORDER: a token is shown only after the list has it. A crash in between leaves a line that nobody can use.
        append(&args.tokens, &token.line).map_err(|error| {
            Failure::new(error.to_string(), args.tokens.display().to_string(), "check the file of --tokens")
        })?;
        let written = match self.json {
            true => writeln!(self.out, "{}", serde_json::json!({"name": args.name, "token": token.secret})),
            false => writeln!(self.out, "{}", token.secret),
        };
        written.map_err(|error| Failure::output(&error))
    }
}

/// Adds a line to a list that nodes can read, in one write.
#[cfg(feature = "cluster")]
fn append(path: &std::path::Path, line: &str) -> std::io::Result<()> {
    use std::io::Write;
    let mut file = std::fs::File::options().read(true).append(true).create(true).open(path)?;
    let text = std::io::read_to_string(&file)?;
    tokens::parse(&text).map_err(std::io::Error::other)?;
    let gap = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    file.write_all(format!("{gap}{line}\n").as_bytes())?;
    file.sync_all()
}
