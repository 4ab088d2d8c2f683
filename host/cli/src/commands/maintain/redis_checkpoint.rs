//! `nokv checkpoint --redis-addr`: asks a running Redis server to create a checkpoint.

use super::args;
use crate::commands::redis::client::Client;
use crate::session::Session;
use crate::store::{Backend, Failure, Result};

/// The environment variable for the password, shared with `redis-cli`.
const PASSWORD: &str = "REDISCLI_AUTH";

impl<B: Backend> Session<'_, B> {
    pub(crate) fn checkpoint_of_server(&mut self, args: &args::Checkpoint) -> Result<()> {
        if crate::store::location::is_url(&args.to) {
            let next =
                "let it create one in a directory, then upload that: nokv checkpoint --workdir DIR s3://...";
            return Err(Failure::new(
                "a server writes checkpoints only to its own disks",
                "--redis-addr",
                next,
            ));
        }
        let mut server = Client::connect(args.redis_addr.as_deref().unwrap_or_default(), &args.tls)?;
        let password = args.pass.clone().or_else(|| std::env::var(PASSWORD).ok());
        if let Some(password) = password {
            server.log_in(args.user.as_deref(), &password)?;
        }
        let to = std::path::absolute(&args.to).unwrap_or_else(|_| args.to.clone());
        let name = to.to_str().ok_or_else(|| {
            Failure::new("the name is not UTF-8", to.display().to_string(), "choose another directory")
        })?;
        let advice = "the directory is on the server's machine; it must be new or empty";
        let seq = server.integer(&[b"NOKV-CHECKPOINT", name.as_bytes()], advice)?;
        self.answer(&serde_json::json!({ "to": name, "seq": seq }))
    }
}
