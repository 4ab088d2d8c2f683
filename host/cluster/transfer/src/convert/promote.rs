//! Promotion: converts an embedded database into the first node of a new cluster, in the same directory.
//!
//! A store encodes keys and values differently, so it is built in a subdirectory and then swapped with the
//! database. During the swap, `CURRENT` holds a marker instead of a manifest name, so the directory cannot be
//! opened.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. build the store in `nokv-promotion`; copy `CURRENT` to `nokv-embedded` | the old database; the next run starts over |
//! | b. write [`MOVING_OUT`] to `CURRENT` | no usable database; the next run resumes at c |
//! | c. move the old files to `nokv-embedded` | as after b |
//! | d. write [`MOVING_IN`] to `CURRENT` | no usable database; the next run resumes at e |
//! | e. move the store's files in | as after d |
//! | f. replace the marker with the store's `CURRENT` | the node, with the old database intact in `nokv-embedded` |

use nokv_client::StoreInfo;
use nokv_core::engine::REPAIRED_FILE;
use nokv_core::formats::cluster;
use nokv_core::formats::current::NAME as CURRENT;
use nokv_core::formats::shown::Shown;
use nokv_core::vfs::{DirEntry, Vfs, join};
use nokv_db::internal::RESTORED_FILE;
use nokv_db::{CfId, Db, Error, IterOptions, Options, StdFs, Version, WriteBatch, origin};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Init, Request};
use nokv_raftstore::rows;
use nokv_raftstore::server::ServerOptions;
use nokv_raftstore::store::{Event, Outbox, Store};
use nokv_redis_cluster::internal::check_row;

use crate::families::{is_server_metadata, name_row, space_of};
use crate::role::is_role;
use crate::{BATCH_BYTES, BackupError, Progress, Result, create_dir, lock, read_file, sync_dir, write_file};

/// The store id of the promoted node.
pub const PROMOTED_STORE: u64 = 1;
/// The subdirectory in which promotion keeps the original embedded database.
pub const EMBEDDED_DIR: &str = nokv_db::internal::EMBEDDED_DIR;
/// The staging subdirectory in which the store is built.
const NEW_DIR: &str = nokv_db::internal::PROMOTION_DIR;
/// The marker in `CURRENT` while the old database's files are moved out.
const MOVING_OUT: &[u8] = b"Run nokv cluster promote again: the old files are moving out.\n";
/// The marker in `CURRENT` while the store's files are moved in.
const MOVING_IN: &[u8] = b"Run nokv cluster promote again: the new files are moving in.\n";
/// The commit timestamp of all promoted keys. It is below every timestamp that a cluster issues, regardless
/// of its clocks.
const COMMIT: Version = Version(1);

/// Converts the closed database in `options.work_dir` into node [`PROMOTED_STORE`] of a new cluster, which
/// other nodes can join. The original database is kept in the subdirectory [`EMBEDDED_DIR`].
///
/// # Errors
/// Returns [`BackupError::Unfit`], with the database unchanged, if it is already a node, is half loaded or half
/// repaired, or holds a key that a cluster cannot store. After any other error or a crash, call this function again to finish.
pub fn promote(options: &Options, progress: Progress<'_>) -> Result<()> {
    let result = promote_on(&StdFs::new(), options, progress);
    if matches!(result, Ok(()) | Err(BackupError::Unfit(_))) {
        // The staging directory is no longer needed, and is harmless if it cannot be removed.
        let _ = std::fs::remove_dir_all(options.work_dir.join(NEW_DIR));
    }
    result
}

/// Like [`promote`], on any file system with atomic renames. Leaves empty staging directories behind.
///
/// # Errors
/// The same as for [`promote`].
pub fn promote_on<V: Vfs>(fs: &V, options: &Options, progress: Progress<'_>) -> Result<()> {
    let dir = &*options.work_dir.to_string_lossy();
    let old = join(dir, EMBEDDED_DIR);
    let tries = join(dir, NEW_DIR);
    let read_current = || read_file(fs, &join(dir, CURRENT), 1 << 16);

    // Check for a database first, so that no lock file is created in an unrelated directory.
    read_current()?;
    let _lock = lock(fs, dir)?;
    // ORDER: a killed run may have left its marker in `CURRENT` unsynced. Make it durable before acting on
    // it.
    sync_dir(fs, dir)?;
    let current = read_current()?;

    if current != MOVING_OUT && current != MOVING_IN {
        let source = Db::open_on(fs.clone(), Options { read_only: true, ..options.clone() })?;
        if source.cf(rows::FAMILY_NAME).is_some() {
            return Err(BackupError::Unfit("this directory is a node of a cluster already".to_owned()));
        }
        source.require_finished().map_err(|error| match error {
            Error::InvalidArgument(why) => BackupError::Unfit(why),
            error => error.into(),
        })?;
        if fs.list(&old).is_ok_and(|entries| entries.iter().any(|entry| !entry.name.starts_with(CURRENT))) {
            return Err(BackupError::Occupied(old));
        }

        create_dir(fs, &tries)?;
        remove_files(fs, &tries)?;
        let new = join(&tries, &(last_try(fs, &tries)? + 1).to_string());
        let options = Options { work_dir: new.into(), create_if_missing: true, ..options.clone() };
        let target = Db::open_on(fs.clone(), nokv_node::internal::database(options))?;
        build(&source, &target, progress)?;
        drop(target);
        source.close()?;

        create_dir(fs, &old)?;
        write_file(fs, &old, CURRENT, &current)?;
        write_file(fs, dir, CURRENT, MOVING_OUT)?;
    }

    if current != MOVING_IN {
        move_files(fs, dir, &old, is_of_engine)?;
        write_file(fs, dir, CURRENT, MOVING_IN)?;
    }

    let new = join(&tries, &last_try(fs, &tries)?.to_string());
    move_files(fs, &new, dir, is_of_engine)?;
    // `CURRENT` moves last, because it replaces the marker and lets the directory be opened.
    Ok(move_files(fs, &new, dir, |name| name == CURRENT)?)
}

/// The number of the latest attempt. Each attempt builds in a new numbered subdirectory, because a [`Vfs`]
/// cannot remove directories.
fn last_try(fs: &impl Vfs, dir: &str) -> nokv_db::Result<u64> {
    Ok(list(fs, dir)?.iter().filter_map(|entry| entry.name.parse::<u32>().ok()).max().map_or(0, u64::from))
}

/// Fills an empty database with the keys of `source`, makes it the only store of a cluster, and closes it.
fn build<V: Vfs>(source: &Db<V>, db: &Db<V>, progress: Progress<'_>) -> Result<()> {
    let random = || std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0).max(1);
    // The address is a placeholder. The node announces its real address when it starts.
    let options =
        ServerOptions::new(PROMOTED_STORE, ([127, 0, 0, 1], 0).into(), random()).store(String::new());
    let mut store = Store::open(db.clone(), options)?;
    // The supported cluster version is unknown too: the node may be started with `--cluster-version`.
    let stores = vec![StoreInfo { level: 0, ..store.info() }];
    let init = Command::Init(Init { cluster: random(), stores, ..Init::default() });
    let call = Event::Call(0, Request { command: Some(init), ..Request::default() });
    store.step(Default::default(), call, &mut Outbox::default())?;
    assert_ne!(store.cluster(), 0, "an empty store can be a cluster by itself");
    copy(source, db, progress)?;
    db.flush()?;
    Ok(db.close()?)
}

fn copy<V: Vfs>(source: &Db<V>, db: &Db<V>, progress: Progress<'_>) -> Result<()> {
    let mut batch = WriteBatch::new();
    let mut row = Vec::new();
    let mut keys = 0;
    let mut families = source.cfs();
    families.sort_by_key(|(_, cf)| *cf);

    for (name, cf) in families {
        if let Some((key, id)) = name_row(&name, cf) {
            row.clear();
            cluster::Version::Value { value: &[id], expires_at: 0 }.encode(&mut row);
            batch.put_versioned(CfId::DEFAULT, &key, COMMIT, &row, 0)?;
        }

        // Include expired keys, because other Redis rows may refer to them.
        let mut iter = source.iter_stored(IterOptions { cf, no_cache: true, ..IterOptions::default() })?;
        iter.rewind()?;
        while let (Some(key), Some(entry)) = (iter.key(), iter.entry()?) {
            let unfit = |why: String| {
                BackupError::Unfit(format!(
                    "key \"{}\" of family {name}: {why}",
                    Shown(&key[..key.len().min(80)])
                ))
            };
            let cluster_key =
                space_of(&name, cf).and_then(|space| space.key(key)).map_err(|e| unfit(e.to_string()))?;
            check_row(&cluster_key, entry.meta, &entry.value).map_err(unfit)?;

            if !is_server_metadata(&cluster_key) && !is_role(&cluster_key) {
                row.clear();
                let expires_at = entry.expires_at.unwrap_or_default();
                cluster::Version::Value { value: &entry.value, expires_at }.encode(&mut row);
                batch.put_versioned(CfId::DEFAULT, &cluster_key, COMMIT, &row, entry.meta)?;
                keys += 1;
                progress(keys);
            }

            if batch.bytes() >= BATCH_BYTES {
                db.apply(std::mem::take(&mut batch))?;
            }
            iter.next_entry()?;
        }
    }

    if !batch.is_empty() {
        db.apply(batch)?;
    }
    Ok(())
}

/// Returns whether a directory entry belongs to the storage engine. Other entries are the user's and are not
/// moved.
fn is_of_engine(name: &str) -> bool {
    matches!(
        name,
        "wal" | "tables" | "vlog" | REPAIRED_FILE | RESTORED_FILE | origin::FILE | origin::COPIED_FILE
    ) || name.starts_with("MANIFEST-")
}

fn list(fs: &impl Vfs, dir: &str) -> nokv_db::Result<Vec<DirEntry>> {
    fs.list(dir).map_err(|e| Error::io("list", dir, e))
}

/// Moves the chosen files, and all files below the chosen directories, durably.
fn move_files(fs: &impl Vfs, from: &str, to: &str, is_chosen: fn(&str) -> bool) -> nokv_db::Result<()> {
    for entry in list(fs, from)?.iter().filter(|entry| is_chosen(&entry.name)) {
        let from = join(from, &entry.name);
        let to = join(to, &entry.name);
        if entry.is_dir {
            create_dir(fs, &to)?;
            move_files(fs, &from, &to, |_| true)?;
        } else {
            fs.rename(&from, &to).map_err(|e| Error::io("rename", &from, e))?;
        }
    }
    sync_dir(fs, to)?;
    sync_dir(fs, from)
}

fn remove_files(fs: &impl Vfs, dir: &str) -> nokv_db::Result<()> {
    for entry in list(fs, dir)? {
        let path = join(dir, &entry.name);
        if entry.is_dir {
            remove_files(fs, &path)?;
        } else {
            fs.unlink(&path).map_err(|e| Error::io("remove", &path, e))?;
        }
    }
    sync_dir(fs, dir)
}
