//! Interfaces of earlier releases, kept so that programs still compile.

#[doc(hidden)]
pub mod cluster;

pub mod geo {
    use crate::types::geo::GeoPoint;

    /// Former name of [`GeoPoint`].
    #[deprecated(note = "renamed to `GeoPoint`")]
    pub type Place = GeoPoint;
}

pub mod json {
    use crate::types::json::NormalizedPath;

    /// Former name of [`NormalizedPath`].
    #[deprecated(note = "renamed to `NormalizedPath`")]
    pub type Place = NormalizedPath;
}
