"""The exceptions. `src/error.rs` selects one by the kind of the engine's error."""


class Error(Exception):
    """The base class of NoKV's exceptions."""


class ClosedError(Error, ValueError):
    """The database, snapshot, batch, transaction or server handle is closed."""


class ForkError(Error):
    """The object belongs to the parent of this forked process."""


class ConflictError(Error):
    """Another writer changed what the transaction read. Nothing was written: run the transaction again."""


class LockedError(Error):
    """The directory is already open for writing, in this process or another."""


class ReadOnlyError(Error):
    """The database was opened read-only, or an earlier failure stopped all writes."""


class InvalidArgumentError(Error, ValueError):
    """An argument or an option is wrong."""


class TooLargeError(Error, ValueError):
    """A key, value or batch exceeds a size limit. Nothing was written."""


class UnavailableError(Error):
    """The write was throttled, or the cluster did not answer. Nothing was written: retry later."""


class StorageError(Error, OSError):
    """A file operation failed. `errno` has the system's error number, if there is one."""


class NotFoundError(StorageError, FileNotFoundError):
    """The database, one of its files or a column family is missing, or a cluster no longer has the old data that a
    snapshot or a watch needs. An absent key raises KeyError instead.
    """


class NoSpaceError(StorageError):
    """The disk is full. Nothing was written: free space and retry."""


class OutcomeUnknownError(Error):
    """A log write failed, or a cluster stayed down after it got a write. Reopen, then check whether it is present."""


class CorruptError(Error):
    """A file is damaged. Restore a backup, or repair the database."""


class UnsupportedError(Error):
    """A file uses a codec or format that this build lacks, or a cluster lacks this operation."""


class ServerError(Error):
    """The Redis server could not be started or joined."""
