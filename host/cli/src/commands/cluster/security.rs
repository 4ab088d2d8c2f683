//! The TLS and token flags of a cluster, and `nokv token`.
//!
//! The credentials are installed process-wide before a cluster command runs, so every client and node in the
//! process uses them. Flags and environment variables only name files, so secrets never appear on a command
//! line.

use std::path::PathBuf;

use clap::{Args, ValueHint};
#[cfg(feature = "cluster")]
use nokv_net::{CredentialFiles, Credentials};
#[cfg(feature = "cluster")]
use nokv_node::tokens;

use crate::session::Session;
#[cfg(feature = "cluster")]
use crate::store::Failure;
use crate::store::{Backend, Result};

const HEADING: &str = "Cluster security";

/// The credentials that this process presents to cluster nodes, and the certificate authorities that it
/// trusts.
#[derive(Debug, Args)]
pub struct CredentialArgs {
    /// Enable TLS, and trust the CA certificates in this file (PEM) [env: NOKV_CLUSTER_CA]
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(help_heading = HEADING, hide_short_help = true)]
    pub cluster_ca: Option<PathBuf>,

    /// Certificate chain of this node or client (PEM) [env: NOKV_CLUSTER_CERT]
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(help_heading = HEADING, hide_short_help = true)]
    pub cluster_cert: Option<PathBuf>,

    /// Private key for --cluster-cert (PEM) [env: NOKV_CLUSTER_KEY]
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(help_heading = HEADING, hide_short_help = true)]
    pub cluster_key: Option<PathBuf>,

    /// File that contains this client's access token [env: NOKV_TOKEN_FILE]
    ///
    /// Without TLS, it is a secret that the nodes and clients on one machine share.
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(help_heading = HEADING, hide_short_help = true)]
    pub token_file: Option<PathBuf>,
}

/// How a node authenticates clients.
#[derive(Debug, Clone, Default, Args)]
pub struct AccessArgs {
    /// Require clients to present a token from this file, written by `nokv token` [env: NOKV_TOKENS]
    ///
    /// Requires TLS. Changes to the file take effect without a restart. Without this flag, a node with TLS
    /// requires client certificates.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = HEADING)]
    pub tokens: Option<PathBuf>,

    /// Require a client certificate in addition to a token
    #[arg(long, help_heading = HEADING)]
    pub require_client_cert: bool,
}

/// `nokv token`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  nokv token --tokens tokens.txt shop 'write:shop/*' 'read:prices/*' > shop.token")]
pub struct TokenArgs {
    /// Name of the token, used in the tokens file and in error messages
    pub name: String,

    /// Permission: `read`, `write` or `admin`; append `:PREFIX*`, `:START..END` or `:KEY` to restrict it to
    /// those keys
    #[arg(value_name = "RIGHT", required = true)]
    pub rights: Vec<String>,

    /// Tokens file that the nodes read; created if it does not exist
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub tokens: PathBuf,
}

#[cfg(feature = "cluster")]
fn or_variable(flag: &Option<PathBuf>, name: &str) -> Option<PathBuf> {
    flag.clone().or_else(|| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from))
}

impl CredentialArgs {
    /// Loads the credential files and installs them as the process-wide default.
    pub(crate) fn install(&self) -> Result<()> {
        #[cfg(feature = "cluster")]
        Credentials::load(CredentialFiles {
            ca: or_variable(&self.cluster_ca, "NOKV_CLUSTER_CA"),
            cert: or_variable(&self.cluster_cert, "NOKV_CLUSTER_CERT"),
            key: or_variable(&self.cluster_key, "NOKV_CLUSTER_KEY"),
            token: or_variable(&self.token_file, "NOKV_TOKEN_FILE"),
        })
        .and_then(Credentials::checked)
        .map_err(|error| Failure::new(error.to_string(), "credentials", CHECK_CREDENTIALS))?
        .set_for_process();
        Ok(())
    }
}

/// Makes this process present the secret in `file` once that exists, unless it has other credentials.
#[cfg(feature = "cluster")]
pub(super) fn install_secret(file: PathBuf) -> Result<()> {
    let credentials = Credentials::of_process().or_secret(file);
    credentials.map_err(|error| Failure::new(error.to_string(), "credentials", ""))?.set_for_process();
    Ok(())
}

/// The hint shown with credential errors.
#[cfg(feature = "cluster")]
pub(super) const CHECK_CREDENTIALS: &str =
    "check --cluster-ca, --cluster-cert, --cluster-key and --token-file, or their environment variables";

#[cfg(feature = "cluster")]
impl AccessArgs {
    /// The path of the tokens file, from the flag or the environment.
    pub(super) fn tokens(&self) -> Option<PathBuf> {
        or_variable(&self.tokens, "NOKV_TOKENS")
    }
}

impl<B: Backend> Session<'_, B> {
    #[cfg(not(feature = "cluster"))]
    pub(crate) fn token(&mut self, _: &TokenArgs) -> Result<()> {
        super::run::missing("nokv token")
    }

    #[cfg(feature = "cluster")]
    pub(crate) fn token(&mut self, args: &TokenArgs) -> Result<()> {
        let token = tokens::make(&args.name, &args.rights)
            .map_err(|what| Failure::new(what, "command line", "nokv token --help has an example"))?;
        // ORDER: print the token only after its line is synced. A crash in between leaves an unusable line,
        // which is harmless.
        append(&args.tokens, &token.line).map_err(|error| {
            Failure::new(error.to_string(), args.tokens.display().to_string(), "check the file of --tokens")
        })?;
        let written = if self.json {
            writeln!(self.out, "{}", serde_json::json!({"name": args.name, "token": token.secret}))
        } else {
            writeln!(self.out, "{}", token.secret)
        };
        written.map_err(|error| Failure::output(&error))
    }
}

/// Appends a line to the tokens file in a single write, and syncs. Fails if the existing content does not
/// parse.
#[cfg(feature = "cluster")]
fn append(path: &std::path::Path, line: &str) -> std::io::Result<()> {
    use std::io::Write;

    use nokv_vfs_std::create::{self, Readers};

    let mut file = create::open(path, std::fs::File::options().read(true).append(true), Readers::Owner)?;
    let text = std::io::read_to_string(&file)?;
    tokens::parse(&text).map_err(std::io::Error::other)?;
    let gap = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    file.write_all(format!("{gap}{line}\n").as_bytes())?;
    file.sync_all()
}
