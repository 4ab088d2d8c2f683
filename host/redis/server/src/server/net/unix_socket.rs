//! The Unix socket listener (`unixsocket`).

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::rc::Rc;

use socket2::{Domain, SockAddr, Type};
use tokio::net::UnixListener;

use super::accept::{self, ACCEPT_PAUSE};
use super::bind_error::UnixSocketError;
use crate::config::Config;
use crate::server::state::Shared;

/// A listener whose socket file is removed on drop.
pub(in crate::server) struct UnixSocket {
    listener: std::os::unix::net::UnixListener,
    file: File,
}

/// The file of a socket, and its inode.
struct File(std::path::PathBuf, u64);

impl Drop for File {
    fn drop(&mut self) {
        // The path may lead to another server's socket by now.
        if fs::symlink_metadata(&self.0).is_ok_and(|found| found.ino() == self.1) {
            let _ = fs::remove_file(&self.0);
        }
    }
}

impl UnixSocket {
    /// Binds the configured Unix socket, if any.
    ///
    /// # Errors
    /// An I/O error, or the path is taken by a running server or by a file that is not a socket.
    pub(in crate::server) fn listen(config: &Config) -> io::Result<Option<Self>> {
        let Some(path) = &config.unix_socket else { return Ok(None) };
        let wrong =
            |cause: io::Error| io::Error::new(cause.kind(), UnixSocketError { path: path.clone(), cause });
        remove_old(path).map_err(wrong)?;
        let open = || {
            let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM, None)?;
            socket.bind(&SockAddr::unix(path)?)?;
            let file = File(path.clone(), fs::symlink_metadata(path)?.ino());
            // ORDER: set the permissions before listening, so that no client connects earlier.
            if config.unix_socket_mode != 0 {
                fs::set_permissions(path, fs::Permissions::from_mode(config.unix_socket_mode))?;
            }
            socket.listen(config.backlog)?;
            socket.set_nonblocking(true)?;
            Ok(Self { listener: socket.into(), file })
        };
        open().map(Some).map_err(wrong)
    }

    /// Accepts clients until the task is aborted.
    pub(in crate::server) async fn accept(self, shared: Rc<Shared>) {
        let listener = match UnixListener::from_std(self.listener) {
            Ok(listener) => listener,
            Err(error) => return tracing::error!(%error, "the socket in the file system serves nobody"),
        };
        let name = format!("{}:0", self.file.0.display());
        loop {
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "a connection was not accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            if let Err(refusal) = shared.server.borrow_mut().state.admit_connection() {
                let _ = stream.try_write(refusal);
                continue;
            }
            if let Some(client) = accept::start(&shared, stream.into(), name.clone(), name.clone(), None) {
                let mut client = client.borrow_mut();
                client.link.is_unix = true;
                shared.server.borrow().state.log_in_by_default(&mut client);
            }
        }
    }
}

/// Removes a stale socket file left by a killed server.
fn remove_old(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(file) if !file.file_type().is_socket() => {
            Err(io::Error::new(io::ErrorKind::AlreadyExists, "there is another file of this name"))
        }
        Ok(_) if UnixStream::connect(path).is_ok() => {
            Err(io::Error::new(io::ErrorKind::AddrInUse, "another server listens there"))
        }
        Ok(_) => fs::remove_file(path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::internal::is_unix_socket_error;

    #[test]
    fn listener_replaces_only_a_stale_socket_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("s");
        let config = Config { unix_socket: Some(path.clone()), unix_socket_mode: 0o600, ..Config::default() };
        drop(std::os::unix::net::UnixListener::bind(&path).expect("a socket"));
        let socket = UnixSocket::listen(&config).expect("a socket");
        assert_eq!(fs::metadata(&path).expect("a file").permissions().mode() & 0o777, 0o600);
        let again = UnixSocket::listen(&config).err().map(|error| error.kind());
        assert_eq!(again, Some(io::ErrorKind::AddrInUse));
        drop(socket);
        assert!(!path.exists());
        fs::write(&path, "text").expect("a file");
        assert!(UnixSocket::listen(&config).is_err() && fs::read(&path).is_ok_and(|text| text == b"text"));
    }

    #[test]
    fn a_failed_bind_is_recognized_by_its_type() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("absent/s");
        let config = Config { unix_socket: Some(path.clone()), ..Config::default() };
        let Err(error) = UnixSocket::listen(&config) else { panic!("the directory does not exist") };
        assert!(is_unix_socket_error(&error));
        let message = error.to_string();
        assert!(message.starts_with(&format!("unixsocket {}: ", path.display())), "{message}");
        assert!(!is_unix_socket_error(&io::Error::other(message)));
    }
}
