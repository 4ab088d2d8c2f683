//! Decides when a cluster may store small collections in their key's row. Earlier releases cannot read them.
//!
//! 1. All stores must support `Feature::OptimizedFormat`, and all gateways on the message bus must announce
//!    [`MARKER`].
//! 2. A leader packs a collection only if the gateway's request starts with [`MARKER`].
//! 3. Nothing waits for the permission. Without it, new collections are stored as rows, and packed ones stay
//!    packed.

/// [`crate::field_expiry::MARKER`], then the protobuf field 30 with the value `true`. Decoders skip both.
pub(crate) const MARKER: &[u8] = &[0xf8, 0x01, 0x01, 0xf0, 0x01, 0x01];
