//! Protects a file that the shell has created for a command's output, as in `nokv export > FILE`.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;

use crate::args::Command;

/// If `command` prints all data or a secret, and standard output is an empty file that all users can read,
/// leaves that file to its owner. Any other mode was chosen, and stays.
///
/// # Errors
/// The file belongs to another user, or its file system has no modes.
pub(crate) fn protect(command: &Command) -> io::Result<()> {
    if !matches!(command, Command::Export(_) | Command::Scan(_) | Command::Token(_)) {
        return Ok(());
    }
    let out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let found = out.metadata()?;
    let mode = found.permissions().mode();
    if found.is_file() && found.len() == 0 && mode & 0o004 != 0 {
        out.set_permissions(Permissions::from_mode(mode & 0o700))?;
    }
    Ok(())
}
