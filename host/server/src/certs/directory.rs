//! The directory of `nokv cluster certs`, which holds pairs of `NAME.pem` and `NAME.key`.
//!
//! 1. A file appears whole: it is synced under a temporary name, and then renamed.
//! 2. The directory is locked while it is open, so concurrent runs agree on one CA.
//! 3. A key is never replaced, and only its owner can read it.
//! 4. `NAME.old` collects the certificates that were replaced or revoked. They stay valid unless they are
//!    revoked.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use nokv_db::internal::create::{self, Readers};
use nokv_net::internal::x509::Certificate;
use rcgen::KeyPair;

use crate::{Error, Result};

const FILE_BYTES_MAX: u64 = 16 << 20;
const TEMPORARY: &str = ".nokv-certs.tmp";

pub struct Directory {
    path: PathBuf,
    handle: File,
}

fn failure(path: &Path, error: &io::Error) -> Error {
    let next = "check the path, its permissions and the free disk space";
    Error::new(error.to_string(), path.display().to_string(), next)
}

impl Directory {
    /// Creates the directory if it does not exist, and waits for its lock.
    pub fn open(path: &Path) -> Result<Self> {
        let open = || {
            create::dirs(path, Readers::Owner)?;
            let handle = File::open(path)?;
            handle.lock()?;
            Ok(Self { path: path.to_owned(), handle })
        };
        open().map_err(|error| failure(path, &error))
    }

    pub fn certificate_path(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.pem"))
    }

    pub fn key_path(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.key"))
    }

    fn archive_path(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.old"))
    }

    /// Returns the sorted names of the pairs that have both files.
    pub fn pairs(&self) -> Result<Vec<String>> {
        Ok(self.names()?.into_iter().filter(|name| self.key_path(name).exists()).collect())
    }

    /// Returns the sorted names of all `.pem` files.
    pub fn names(&self) -> Result<Vec<String>> {
        let entries = fs::read_dir(&self.path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut names: Vec<String> = entries
            .map_err(|error| failure(&self.path, &error))?
            .iter()
            .filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(".pem")?.to_owned()))
            .collect();
        names.sort();
        Ok(names)
    }

    /// Returns the certificates in `NAME.pem`; `None` if there is no such file.
    pub fn certificates(&self, name: &str) -> Result<Option<Vec<Certificate>>> {
        certificates_in(&self.certificate_path(name))
    }

    /// Returns the text of `NAME.pem`, which is empty if there is no such file.
    pub fn text(&self, name: &str) -> Result<String> {
        text_of(&self.certificate_path(name))
    }

    /// Returns the present and all former certificates of `name`.
    pub fn history(&self, name: &str) -> Result<Vec<Certificate>> {
        let mut all = self.certificates(name)?.unwrap_or_default();
        all.extend(certificates_in(&self.archive_path(name))?.unwrap_or_default());
        Ok(all)
    }

    /// Adds the certificates of `NAME.pem` to `NAME.old`, unless they are there.
    pub fn archive(&self, name: &str) -> Result<()> {
        const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
        const END: &str = "-----END CERTIFICATE-----";
        let path = self.archive_path(name);
        let text = self.text(name)?;
        let mut archive = text_of(&path)?;
        let length = archive.len();
        // The file may also hold a key, which must not be copied.
        for piece in text.split_inclusive(END) {
            if let Some(section) = piece.find(BEGIN).map(|at| &piece[at..])
                && !archive.contains(section)
            {
                archive.push_str(section);
                archive.push('\n');
            }
        }
        if archive.len() == length { Ok(()) } else { self.write(&path, &archive, Readers::All) }
    }

    /// Returns the key in `NAME.key`; `None` if there is no such file.
    pub fn key(&self, name: &str) -> Result<Option<KeyPair>> {
        let path = self.key_path(name);
        let Some(text) = read(&path)? else { return Ok(None) };
        KeyPair::from_pem(&String::from_utf8_lossy(&text)).map(Some).map_err(|_| {
            let what = "the file is not an unencrypted PKCS#8 key of type P-256, P-384, Ed25519 or RSA (2048 to 4096 bits)";
            let next = "convert it with openssl pkey -in OLD -out NEW, or use a new directory";
            Error::new(what, path.display().to_string(), next)
        })
    }

    /// Generates a P-256 key and stores it. Call it only if [`Directory::key`] found none.
    pub fn create_key(&self, name: &str) -> Result<KeyPair> {
        let path = self.key_path(name);
        let key = KeyPair::generate().map_err(|error| failure(&path, &io::Error::other(error)))?;
        self.write(&path, &key.serialize_pem(), Readers::Owner)?;
        Ok(key)
    }

    pub fn write_certificate(&self, name: &str, pem: &str) -> Result<()> {
        self.write(&self.certificate_path(name), pem, Readers::All)
    }

    fn write(&self, path: &Path, text: &str, readers: Readers) -> Result<()> {
        let temporary = self.path.join(TEMPORARY);
        let write = || {
            let mut file = create::fresh_file(&temporary, readers)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(&temporary, path)?;
            self.handle.sync_all()
        };
        write().map_err(|error| failure(path, &error))
    }
}

/// Returns the certificates in a PEM file; `None` if there is no such file.
pub(super) fn certificates_in(path: &Path) -> Result<Option<Vec<Certificate>>> {
    let Some(text) = read(path)? else { return Ok(None) };
    Certificate::all_from_pem(&text).map(Some).ok_or_else(|| {
        Error::new("the file is malformed", path.display().to_string(), "move it out of the directory")
    })
}

fn text_of(path: &Path) -> Result<String> {
    Ok(String::from_utf8_lossy(&read(path)?.unwrap_or_default()).into_owned())
}

/// Reads a file; `None` if it does not exist. A dangling symbolic link is an error, so that it is not
/// replaced.
fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(length) if length as u64 > FILE_BYTES_MAX => {
            Err(failure(path, &io::ErrorKind::FileTooLarge.into()))
        }
        Ok(_) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => Ok(None),
        Err(error) => Err(failure(path, &error)),
    }
}
