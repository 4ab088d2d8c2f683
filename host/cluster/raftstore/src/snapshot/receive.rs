//! Writes an incoming snapshot to its file: steps a and b of the parent module.

use nokv_db::core::vfs::{OpenMode, VfsFile};
use nokv_db::core::write_back::WriteBack;
use nokv_db::{Db, Error, MemIndex, Result, Vfs};
use nokv_proto::Message;
use nokv_proto::v1::SnapshotProgress;

use super::files::{Partial, folder, path};
use super::frames::frame;

/// Writes the chunks of an incoming snapshot to a partial file. If it is dropped unfinished, the file stays
/// only if another transfer can continue it.
pub struct Receive<V: Vfs> {
    file: V::File,
    write_back: WriteBack,
    fs: V,
    /// The database's directory.
    dir: String,
    folder: String,
    partial: Partial,
    /// The partial file's path, and the path to which the complete file is renamed.
    part: String,
    path: String,
    bytes: u64,
    progress_file: Option<V::File>,
}

impl<V: Vfs> Receive<V> {
    /// Begins a new file, and removes the replica's other partial ones.
    ///
    /// # Errors
    /// [`Error::Io`] if the file cannot be created.
    pub fn new<I: MemIndex>(db: &Db<V, I>, peer: u64, file: u64) -> Result<Self> {
        let fs = db.engine().fs();
        let folder = folder(db);
        fs.create_dir_all(&folder).map_err(|e| Error::io("create", &folder, e))?;
        for old in Partial::all(db).iter().filter(|old| old.peer == peer) {
            old.remove(fs);
        }

        let partial = Partial::new(db, peer, file);
        let data = fs.create(&partial.path()).map_err(|e| Error::io("create", partial.path(), e))?;
        Ok(Self::of(db, data, partial, path(db, peer, file)))
    }

    /// Continues the partial file that has exactly this `progress`, as the snapshot `file` of replica `peer`.
    /// Nothing else may be writing to it.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if there is no such file; [`Error::Io`] if it cannot be opened.
    pub fn resume<I: MemIndex>(
        db: &Db<V, I>,
        peer: u64,
        file: u64,
        progress: &SnapshotProgress,
    ) -> Result<Self> {
        let found = Partial::of_region(db, progress.region).filter(|(_, stored)| stored == progress);
        let Some((partial, _)) = found else {
            return Err(Error::InvalidArgument(
                "cannot resume the snapshot: its partial file has changed".to_owned(),
            ));
        };

        let open = |path: &str| {
            db.engine().fs().open(path, OpenMode::ReadWrite).map_err(|e| Error::io("open", path, e))
        };
        let data = open(&partial.path())?;
        let progress_file = open(&partial.progress_path())?;
        data.set_len(progress.bytes).map_err(|e| Error::io("truncate", partial.path(), e))?;

        let mut receive = Self::of(db, data, partial, path(db, peer, file));
        receive.bytes = progress.bytes;
        receive.progress_file = Some(progress_file);
        Ok(receive)
    }

    fn of<I: MemIndex>(db: &Db<V, I>, file: V::File, partial: Partial, path: String) -> Self {
        Self {
            file,
            write_back: WriteBack::default(),
            fs: db.engine().fs().clone(),
            dir: db.engine().dir().to_owned(),
            folder: folder(db),
            part: partial.path(),
            partial,
            path,
            bytes: 0,
            progress_file: None,
        }
    }

    /// Returns the partial file that is being written.
    pub const fn partial(&self) -> &Partial {
        &self.partial
    }

    /// Returns the number of bytes received so far.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Appends the next chunk.
    ///
    /// # Errors
    /// [`Error::Io`] if the write fails; [`Error::InvalidArgument`] if `offset` is not the current end of the
    /// file.
    pub fn piece(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        if offset != self.bytes {
            return Err(Error::InvalidArgument(format!(
                "received a snapshot chunk at offset {offset}, expected {}",
                self.bytes
            )));
        }
        self.write_back.write_at(&self.file, bytes, offset).map_err(|e| Error::io("write", &self.part, e))?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Records that another transfer can continue after the chunks so far.
    ///
    /// # Errors
    /// [`Error::Io`] if the sync or the write fails.
    pub fn save_progress(&mut self, progress: &SnapshotProgress) -> Result<()> {
        // ORDER: the bytes are durable before a record says so.
        self.file.sync().map_err(|e| Error::io("sync", &self.part, e))?;

        let path = self.partial.progress_path();
        let file = match &self.progress_file {
            Some(file) => file,
            None => {
                self.progress_file.insert(self.fs.create(&path).map_err(|e| Error::io("create", &path, e))?)
            }
        };
        let record = SnapshotProgress { bytes: self.bytes, ..progress.clone() };
        file.write_at(&frame(&record.encode_to_vec()), 0).map_err(|e| Error::io("write", &path, e))
    }

    /// Removes the partial file.
    pub fn discard(mut self) {
        self.progress_file = None;
    }

    /// Syncs the complete file and renames it to its final name.
    ///
    /// # Errors
    /// [`Error::Io`] if a sync or the rename fails.
    pub fn finish(mut self) -> Result<()> {
        // Nothing is left to continue, whether this succeeds or not.
        self.progress_file = None;
        self.file.sync().map_err(|e| Error::io("sync", &self.part, e))?;
        self.fs.rename(&self.part, &self.path).map_err(|e| Error::io("rename", &self.part, e))?;
        // Sync the parent directory too, because the snapshot directory may be new.
        for dir in [&self.folder, &self.dir] {
            self.fs.sync_dir(dir).map_err(|e| Error::io("sync", dir, e))?;
        }
        Ok(())
    }
}

impl<V: Vfs> Drop for Receive<V> {
    fn drop(&mut self) {
        if self.progress_file.is_none() {
            self.partial.remove(&self.fs);
        }
    }
}
