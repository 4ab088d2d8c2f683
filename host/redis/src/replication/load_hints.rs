//! Recovery hints appended to the error of a failed RDB load.

use crate::ServeError;

pub(super) const WAY_OF_COPY: &str = "the next start tries again with this file; without the file, a start with replicaof gets the data from \
                           the master anew";
pub(super) const WAY_OF_DUMP: &str =
    "the next start tries again with this file; without the file, it begins with no keys";
pub(super) const WAY_OF_AOF: &str = "the next start tries again with these files; with appendonly no it loads the dump instead, which may be older";

/// Whether the server has stopped because a load failed. The message then has its own hint.
pub fn is_failed_load(error: &ServeError) -> bool {
    matches!(error, ServeError::Store(what) if [WAY_OF_COPY, WAY_OF_DUMP, WAY_OF_AOF].iter().any(|way| what.contains(way)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_with_a_recovery_hint_is_a_failed_load() {
        for hint in [WAY_OF_COPY, WAY_OF_DUMP] {
            assert!(is_failed_load(&ServeError::Store(format!("bad checksum; {hint}"))));
        }
        assert!(!is_failed_load(&ServeError::Store("bad checksum".to_owned())));
    }
}
