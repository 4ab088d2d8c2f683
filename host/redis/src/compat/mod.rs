//! Interfaces of earlier releases, kept so that programs still compile. They forward to their successors.

use std::sync::Arc;

pub(crate) use self::blocking_cluster::attach;
use crate::acl::User;
#[deprecated(note = "moved to `acl::selector::Which`")]
pub use crate::acl::selector::Which;
use crate::server::remote::Connector;
use crate::store::backend::Backend;

mod blocking_cluster;
#[doc(hidden)]
pub mod cluster;
pub mod rdb;

/// Recovers the connector of a remote backend, for the released signatures that pass only the backend.
pub fn connector(backend: &Arc<dyn Backend>) -> Option<Box<dyn Connector>> {
    backend.clone().connector()?.downcast().ok().map(|connector| *connector)
}

/// A user's rules are now in selectors. These methods read the root selector, as `ACL GETUSER` does for its
/// `commands`, `keys` and `channels` fields.
impl User {
    /// Returns whether the root selector allows all keys.
    #[deprecated(note = "use `root.all_keys`")]
    pub fn has_all_keys(&self) -> bool {
        self.root.all_keys
    }

    /// Returns whether the root selector allows all channels.
    #[deprecated(note = "use `root.all_channels`")]
    pub fn has_all_channels(&self) -> bool {
        self.root.all_channels
    }

    /// Returns the command rules, separated by spaces.
    #[deprecated(note = "use `root.command_rules()`")]
    pub fn command_rules(&self) -> String {
        self.root.command_rules()
    }

    /// Returns the key rules, separated by spaces.
    #[deprecated(note = "use `root.key_rules()`, which returns one element for each rule")]
    pub fn key_rules(&self) -> Vec<u8> {
        self.root.key_rules().join(&b' ')
    }

    /// Returns the channel rules, separated by spaces.
    #[deprecated(note = "use `root.channel_rules()`, which returns one element for each rule")]
    pub fn channel_rules(&self) -> Vec<u8> {
        self.root.channel_rules().join(&b' ')
    }
}

#[cfg(test)]
#[expect(deprecated, reason = "these tests use the old names")]
mod tests {
    use crate::acl::user::{User, Which};

    #[test]
    fn the_old_methods_of_a_user_report_its_rules() {
        let mut user = User::nothing("reader");
        for rule in ["~a:*", "~b:*", "&news", "&jobs", "+get", "(allkeys allchannels +set)"] {
            user.apply(rule.as_bytes()).expect("a valid rule");
        }
        assert!(!user.has_all_keys() && !user.has_all_channels());
        assert_eq!(user.command_rules(), "-@all +get");
        assert_eq!(user.key_rules(), b"~a:* ~b:*");
        assert_eq!(user.channel_rules(), b"&news &jobs");
        assert_eq!(user.root.commands, [(true, Which::Command("get".to_owned()))]);

        let user = User::everything("admin");
        assert!(user.has_all_keys() && user.has_all_channels());
        assert_eq!(user.command_rules(), "+@all");
        assert_eq!((user.key_rules(), user.channel_rules()), (b"~*".to_vec(), b"&*".to_vec()));
    }
}
