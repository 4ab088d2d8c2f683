//! The `aclfile`. Lines have the `ACL LIST` format, `user NAME RULES...`, separated by whitespace and
//! unquoted.
//!
//! 1. Loading is all-or-nothing.
//! 2. Saving is atomic and durable ([`conf_file::replace`]).

use std::path::Path;

use super::{Acl, DEFAULT, User};
use crate::conf_file;
use nokv_db::text;

impl Acl {
    /// The users that a file defines, before `requirepass` applies.
    ///
    /// # Errors
    /// The file is unreadable, or has invalid lines, which the message lists.
    pub(crate) fn of_file(file: &Path, all_channels: bool) -> Result<Self, String> {
        let name = file.display();
        let bytes = conf_file::read_bounded(file, 0).map_err(|error| format!("aclfile {name}: {error}"))?;
        let text = text::settings(&bytes).map_err(|what| format!("aclfile {name}: {what}"))?;
        let mut new = Self::empty(all_channels);

        let mut wrong = Vec::new();
        for (line, number) in text::lines(&text).zip(1..) {
            if wrong.len() >= conf_file::ERRORS_MAX {
                break;
            }
            conf_file::check_line(line).map_err(|what| format!("{name}:{number}: {what}"))?;
            let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
            let result = match words.next() {
                None => continue,
                Some(word) if word.starts_with(b"#") => continue,
                Some(b"user") => new.add(&words.map(<[u8]>::to_vec).collect::<Vec<_>>()),
                Some(_) => Err("a line should start with the word user, followed by the name".to_owned()),
            };
            if let Err(what) = result {
                wrong.push(format!("{name}:{number}: {what}. "));
            }
        }

        if wrong.is_empty() { Ok(new) } else { Err(wrong.concat()) }
    }

    /// The users that `ACL LOAD` takes from a file. `password` is the current `requirepass`.
    ///
    /// # Errors
    /// The file is unreadable or invalid, or the next start would refuse it.
    pub fn read(&self, file: &Path, all_channels: bool, password: Option<&str>) -> Result<Vec<User>, String> {
        let mut new = Self::of_file(file, all_channels)?;
        let start_password = self.start_password.as_deref();
        if let Err(conflict) = Self::of_file(file, all_channels)?.require(start_password) {
            return Err(format!("{}: {conflict}. ", file.display()));
        }
        // A password that only `CONFIG SET` gave may be replaced by another one.
        if let Err(conflict) = new.require(password.or(start_password))
            && start_password.is_some()
        {
            return Err(format!("{}: {conflict}. ", file.display()));
        }
        Ok(new.all().filter(|user| new.is_declared(&user.name)).map(|user| User::clone(user)).collect())
    }

    /// Replaces all users with those of [`Acl::read`]. The default user is kept unless the file defines it.
    ///
    /// # Errors
    /// As [`Acl::read`]. Nothing is changed.
    pub fn load(&mut self, file: &Path, password: Option<&str>) -> Result<(), String> {
        let users = self.read(file, self.all_channels, password)?;
        self.users.retain(|name, _| name == DEFAULT);
        for user in users {
            self.insert(user);
        }
        Ok(())
    }

    /// Writes the users to a file.
    ///
    /// # Errors
    /// An I/O error. The file then has either the old or the new contents.
    pub(crate) fn save(&self, file: &Path) -> std::io::Result<()> {
        let mut text = Vec::new();
        for user in self.all() {
            text.extend(b"user ");
            text.extend(user.stored_words(self.start_password.as_deref()).join(&b' '));
            text.push(b'\n');
        }
        conf_file::replace(file, &text)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::config::Config;

    #[test]
    fn acl_file_loads_atomically() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("users.acl");
        let mut acl = Acl::new(&Config::default()).expect("users");
        let rules: [&[u8]; 7] = [b"on", b">p", b"%R~a\"\xff", b"+@all", b"(+get", b"~b)", b"&c"];
        acl.set("bob", &rules).expect("rules");
        acl.save(&file).expect("a file");
        let config = Config { acl_file: Some(file.clone()), ..Config::default() };
        let mut again = Acl::new(&config).expect("users");
        assert!(again.all().eq(acl.all()));

        let text = fs::read(&file).expect("a file");
        fs::write(&file, [&text[..], b"# more\r\nuser eve on\nuser bob on\nuse x\n"].concat())
            .expect("a file");
        let wrong = again.load(&file, None).expect_err("bob stands there twice");
        assert!(wrong.contains(":5: Duplicate user 'bob' found") && wrong.contains(":6: "), "{wrong}");
        assert!(again.all().eq(acl.all()));

        fs::write(&file, b"\xef\xbb\xbfuser eve on\r\n").expect("a file");
        again.load(&file, None).expect("users");
        assert_eq!(again.all().map(|user| user.name.as_str()).collect::<Vec<_>>(), ["default", "eve"]);
        let utf16 =
            "\u{feff}user zo\u{eb} on\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        fs::write(&file, utf16).expect("a file");
        again.load(&file, None).expect("users");
        assert_eq!(again.all().map(|user| user.name.as_str()).collect::<Vec<_>>(), ["default", "zo\u{eb}"]);
        fs::write(&file, b"\xff\xfe\0\0u\0\0\0").expect("a file");
        assert!(again.load(&file, None).expect_err("UTF-32").contains("UTF-32"));
        assert!(Acl::new(&Config { users: vec![vec![b"a".to_vec()]], ..config }).is_err());
    }
}
