//! The keys of an age identity file. A file is encrypted to all of them, and any one decrypts it.

use std::io::{BufReader, Read};
use std::path::Path;

use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient};
use nokv_core::vfs::{IoError, IoErrorKind, IoResult, VfsFile};
use parking_lot::Mutex;

use super::CORRUPT;
use super::file::{Reader, Stream, Writer, cause_of};
use crate::error::{LocationError, Result};
use crate::location::File;

const KEYS_MAX: usize = 16;
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;
/// A key adds at most 1.6 KiB to a header. The parser of `age` has no limit of its own.
const HEADER_BYTES_MAX: usize = KEYS_MAX * (2 << 10);
const MAGIC: &[u8] = b"age-encryption.org/";

/// Why a file cannot be opened for decryption.
pub(super) enum Refusal {
    Io(IoError),
    NotEncrypted,
    WrongKey,
    Corrupt,
}

pub(super) struct Keys {
    identities: Vec<Box<dyn Identity + Send + Sync>>,
    /// Locked only because a recipient is not `Sync`.
    recipients: Mutex<Vec<Box<dyn Recipient + Send>>>,
}

impl Keys {
    /// No error quotes the content of the file.
    pub(super) fn load(path: &Path) -> Result<Self> {
        let name = path.display().to_string();
        let next = "pass a file that `age-keygen -o FILE` created";

        // The errors below quote the name, which would print a key that was passed in its place.
        if name.contains("AGE-SECRET-KEY-") {
            return Err(LocationError::new(
                "this is a key, not the name of a file",
                "--encryption-key",
                next,
            ));
        }

        let fail = |what: &str| LocationError::new(what, name.as_str(), next);
        let mut text = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(KEY_FILE_BYTES_MAX).read_to_end(&mut text))
            .map_err(|error| fail(&format!("cannot read the encryption key ({error})")))?;

        let invalid =
            || fail("the file must hold only secret age keys (AGE-SECRET-KEY-...), without a passphrase");
        // A pasted key often has spaces around it, which `age` refuses.
        let lines: Vec<&[u8]> = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).collect();
        let text: Vec<u8> = lines.join(&b'\n');
        let file = IdentityFile::from_buffer(text.as_slice()).map_err(|_| invalid())?;
        let recipients = file.to_recipients().map_err(|_| invalid())?;
        let identities = file.into_identities().map_err(|_| invalid())?;

        if !(1..=KEYS_MAX).contains(&identities.len()) {
            return Err(fail(&format!("the file must hold 1 to {KEYS_MAX} keys")));
        }
        let keys = Self { identities, recipients: Mutex::new(recipients) };
        if keys.encryptor().is_none() {
            return Err(fail("the file mixes post-quantum keys with others"));
        }
        Ok(keys)
    }

    fn encryptor(&self) -> Option<Encryptor> {
        let recipients = self.recipients.lock();
        Encryptor::with_recipients(recipients.iter().map(|key| &**key as &dyn Recipient)).ok()
    }

    /// Writes the header to the empty `file`.
    pub(super) fn encrypt(&self, file: File) -> IoResult<Writer> {
        let encryptor = self.encryptor().ok_or(IoError::new(IoErrorKind::InvalidInput))?;
        encryptor.wrap_output(Stream::new(file)).map_err(|error| cause_of(&error))
    }

    /// Reads and authenticates the header of `file`.
    pub(super) fn decrypt(&self, file: File) -> std::result::Result<Reader, Refusal> {
        let mut start = vec![0; HEADER_BYTES_MAX];
        let length = file.read_at(&mut start, 0).map_err(Refusal::Io)?;
        start.truncate(length);
        if !start.starts_with(MAGIC) {
            return Err(Refusal::NotEncrypted);
        }
        let is_last_line = |line: &[u8]| line.starts_with(b"---") && line.ends_with(b"\n");
        if !start.split_inclusive(|byte| *byte == b'\n').any(is_last_line) {
            return Err(Refusal::Corrupt);
        }
        let identities = self.identities.iter().map(|key| &**key as &dyn Identity);
        let decryptor = Decryptor::new_buffered(BufReader::new(Stream::new(file)));
        decryptor.and_then(|decryptor| decryptor.decrypt(identities)).map_err(|error| match error {
            DecryptError::NoMatchingKeys => Refusal::WrongKey,
            DecryptError::Io(error) if cause_of(&error) != CORRUPT => Refusal::Io(cause_of(&error)),
            _ => Refusal::Corrupt,
        })
    }
}
