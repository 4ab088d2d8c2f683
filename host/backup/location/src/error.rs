//! Why a location cannot be used, in words for an operator.

pub(crate) type Result<T> = std::result::Result<T, LocationError>;

/// What failed, where, and what to do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocationError {
    /// What happened.
    pub what: String,
    /// The address, file or setting. May be empty.
    pub place: String,
    /// What to do next. May be empty.
    pub next: String,
}

impl LocationError {
    pub(crate) fn new(what: impl Into<String>, place: impl Into<String>, next: impl Into<String>) -> Self {
        Self { what: what.into(), place: place.into(), next: next.into() }
    }
}
