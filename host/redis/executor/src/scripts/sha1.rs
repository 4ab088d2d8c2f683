//! SHA-1 digests, which identify scripts in `EVALSHA`. They are not used for security.

use sha1::{Digest, Sha1};

/// A digest in lowercase hexadecimal, as clients send it.
pub type Name = [u8; 40];

/// Returns the digest of a script.
pub fn name_of(bytes: &[u8]) -> Name {
    let mut name = [0; 40];
    base16ct::lower::encode(&Sha1::digest(bytes), &mut name).expect("two digits for each of 20 bytes");
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sha1_matches_known_digests() {
        for (text, name) in [
            ("", "da39a3ee5e6b4b0d3255bfef95601890afd80709"),
            ("abc", "a9993e364706816aba3e25717850c26c9cd0d89d"),
            ("return 1", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"),
        ] {
            assert_eq!(name_of(text.as_bytes()), name.as_bytes(), "{text}");
        }
        // Around the ends of blocks.
        let names: std::collections::BTreeSet<_> = (50..70).map(|len| name_of(&vec![b'a'; len])).collect();
        assert_eq!(names.len(), 20);
        let long = name_of(&[b'a'; 64]);
        assert_eq!(&long, b"0098ba824b5c16427bd7a1122a5a442a25ec644d");
    }
}
