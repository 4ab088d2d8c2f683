//! A user, and the rules that make one: `on`, `>password`, `~keys`, `&channels`, `+command`, `-@category`.

use sha2::{Digest, Sha256};

use super::selector::Selector;

/// The hash of a password.
pub type Hash = [u8; 32];

/// A user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// Its name.
    pub name: String,
    /// The user is enabled.
    pub is_on: bool,
    /// `nopass`: any password is accepted.
    pub takes_any_password: bool,
    /// `skip-sanitize-payload`. It has no effect: `RESTORE` payloads are always validated.
    pub skips_sanitize: bool,
    /// Hashes of its passwords.
    pub passwords: Vec<Hash>,
    /// The root selector.
    pub root: Selector,
    /// Additional selectors. One of these or the root must permit a call.
    pub selectors: Vec<Selector>,
}

/// The hash of a password.
pub fn hash(password: &[u8]) -> Hash {
    Sha256::digest(password).into()
}

impl User {
    /// A new user: off, and allowed nothing.
    pub fn nothing(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            is_on: false,
            takes_any_password: false,
            skips_sanitize: false,
            passwords: Vec::new(),
            root: Selector::default(),
            selectors: Vec::new(),
        }
    }

    /// A user who may do everything, without a password.
    pub fn everything(name: &str) -> Self {
        Self { is_on: true, takes_any_password: true, root: Selector::everything(), ..Self::nothing(name) }
    }

    /// The root selector, then the additional ones.
    pub(crate) fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// Returns whether the root selector permits all commands, keys and channels.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.root.is_unrestricted()
    }

    /// Checks a password. Only hashes are compared, so timing does not reveal the password.
    pub fn takes(&self, password: &[u8]) -> bool {
        self.takes_any_password || self.passwords.contains(&hash(password))
    }

    /// Replaces all passwords with one; `None` sets `nopass`.
    pub(crate) fn set_only_password(&mut self, password: Option<&str>) {
        self.passwords = password.iter().map(|password| hash(password.as_bytes())).collect();
        self.takes_any_password = password.is_none();
    }

    /// Applies one rule.
    ///
    /// # Errors
    /// The Redis error for an invalid rule.
    pub fn apply(&mut self, rule: &[u8]) -> Result<(), String> {
        let lower = rule.to_ascii_lowercase();
        match (lower.as_slice(), rule) {
            (b"", _) => {}
            (b"on", _) => self.is_on = true,
            (b"off", _) => self.is_on = false,
            (b"nopass", _) => {
                self.takes_any_password = true;
                self.passwords.clear();
            }
            (b"resetpass", _) => {
                self.takes_any_password = false;
                self.passwords.clear();
            }
            (b"sanitize-payload", _) => self.skips_sanitize = false,
            (b"skip-sanitize-payload", _) => self.skips_sanitize = true,
            (b"clearselectors", _) => self.selectors.clear(),
            (b"reset", _) => *self = Self::nothing(&self.name),
            (_, [b'>', password @ ..]) => self.add_password(hash(password)),
            (_, [b'#', digits @ ..]) => self.add_password(unhex(digits)?),
            (_, [b'<', password @ ..]) => self.drop_password(hash(password))?,
            (_, [b'!', digits @ ..]) => self.drop_password(unhex(digits)?)?,
            (_, [b'(', .., b')']) => self.selectors.push(Selector::parse(rule)?),
            _ => self.root.apply(rule)?,
        }
        Ok(())
    }

    fn add_password(&mut self, hash: Hash) {
        self.takes_any_password = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    fn drop_password(&mut self, hash: Hash) -> Result<(), String> {
        let before = self.passwords.len();
        self.passwords.retain(|known| *known != hash);
        if self.passwords.len() == before {
            return Err("The password you are trying to remove from the user does not exist".to_owned());
        }
        Ok(())
    }

    /// Words of `ACL GETUSER`'s flags.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_on { "on" } else { "off" }];
        if self.takes_any_password {
            flags.push("nopass");
        }
        flags.push(if self.skips_sanitize { "skip-sanitize-payload" } else { "sanitize-payload" });
        flags
    }

    /// The name, then the rules that rebuild this user from an empty one. Patterns need not be UTF-8.
    pub fn words(&self) -> Vec<Vec<u8>> {
        let mut words = vec![self.name.clone().into_bytes()];
        words.extend(self.flags().into_iter().map(|flag| flag.as_bytes().to_vec()));
        words.extend(
            self.passwords
                .iter()
                .map(|hash| format!("#{}", base16ct::lower::encode_string(hash)).into_bytes()),
        );
        words.extend(self.root.words());
        let inner = |selector: &Selector| selector.words().join(&b' ');
        words.extend(self.selectors.iter().map(|selector| [b"(", &inner(selector)[..], b")"].concat()));
        words
    }

    /// The `ACL LIST` line. Nothing is escaped, so a pattern may contain quotes.
    pub fn line(&self) -> Vec<u8> {
        [b"user ", self.words().join(&b' ').as_slice()].concat()
    }
}

/// Returns whether a rule is a password or a hash, or is unknown and so may be a password that lacks its `>`.
pub(crate) fn may_be_secret(rule: &[u8]) -> bool {
    // The words of a selector may be separate arguments.
    rule.split(|byte| *byte == b' ').any(|word| {
        let word = word.strip_prefix(b"(").unwrap_or(word);
        let word = word.strip_suffix(b")").unwrap_or(word);
        match word.first() {
            Some(b'>' | b'<' | b'#' | b'!') => true,
            Some(b'+' | b'-' | b'~' | b'%' | b'&') | None => false,
            Some(_) => User::nothing("").apply(word).is_err(),
        }
    })
}

/// Joins the words of each `(...)` selector into one rule.
///
/// # Errors
/// A parenthesis is not closed.
pub(crate) fn merged(words: &[&[u8]]) -> Result<Vec<Vec<u8>>, String> {
    let mut out: Vec<Vec<u8>> = Vec::with_capacity(words.len());
    let mut open: Option<(&[u8], Vec<u8>)> = None;
    for word in words {
        if let Some((start, mut rule)) = open.take() {
            rule.push(b' ');
            rule.extend_from_slice(word);
            if word.ends_with(b")") { out.push(rule) } else { open = Some((start, rule)) }
        } else if word.starts_with(b"(") && !word.ends_with(b")") {
            open = Some((word, word.to_vec()));
        } else {
            out.push(word.to_vec());
        }
    }
    match open {
        Some((start, _)) => {
            let start = String::from_utf8_lossy(start);
            Err(format!("Unmatched parenthesis in acl selector starting at '{start}'."))
        }
        None => Ok(out),
    }
}

fn unhex(digits: &[u8]) -> Result<Hash, String> {
    let wrong = || {
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            .to_owned()
    };
    let bytes = base16ct::lower::decode_vec(digits).map_err(|_| wrong())?;
    bytes.try_into().map_err(|_| wrong())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(rules: &str) -> Result<User, String> {
        let mut user = User::nothing("bob");
        let rules = merged(&rules.split(' ').map(str::as_bytes).collect::<Vec<_>>())?;
        rules.iter().try_for_each(|rule| user.apply(rule))?;
        Ok(user)
    }

    #[test]
    fn command_names_are_case_insensitive() {
        assert_eq!(user("+@ALL -FlushAll +CONFIG|Get"), user("+@all -flushall +config|get"));
    }

    #[test]
    fn acl_user_line_round_trips() {
        for rules in [
            "on nopass ~* &* +@all",
            "on >p ~a* &c* +@read -get",
            "on %RW~* ~a +get (%R~* %W~* ~b +set)",
            "off ~a ~b -@all +ping -ping +config|get",
            "on %R~a %W~b %RW~c %R~d %W~d (%R~a resetchannels -@all +get) (+@all ~* &*)",
        ] {
            let made = user(rules).expect("rules");
            let line = made.line();
            let line = String::from_utf8(line).expect("text");
            let again = user(line.strip_prefix("user bob ").expect("a name"));
            assert_eq!(again, Ok(made), "{line}");
        }
        let hash = "148de9c5a7a44d19e56cd9ae1a554bf67847afb0c58f6e12fa29ac7ddfca9940";
        assert_eq!(
            user("on >p ~a* &c* +@read -get").expect("rules").line(),
            format!("user bob on sanitize-payload #{hash} ~a* resetchannels &c* -@all +@read -get")
                .into_bytes()
        );
    }

    #[test]
    fn invalid_acl_rules_are_rejected() {
        for (rule, what) in [
            ("+nosuch", "Unknown command"),
            ("+@nosuch", "Unknown command"),
            ("-get|a", "Unknown command"),
            ("+get|a|b", "Unknown command"),
            ("+config|nosuch", "Unknown command"),
            ("+config|get|a", "Allowing first-arg of a subcommand"),
            ("+select|", "Syntax error"),
            ("foo", "Syntax error"),
            ("%X~a", "Syntax error"),
            ("%R", "Syntax error"),
            (")", "Syntax error"),
            ("(+get)x", "Unmatched parenthesis"),
            ("(on)", "Syntax error"),
            ("<p", "The password you are trying"),
            ("#abc", "The password hash must be"),
        ] {
            let wrong = user(rule).expect_err(rule);
            assert!(wrong.starts_with(what), "{rule}: {wrong}");
        }
        assert!(user("allkeys ~a").is_err() && user("~a allkeys ~b").is_err() && user("&* &a").is_err());
    }

    #[test]
    fn a_first_argument_cannot_hold_further_rules() {
        for rule in ["+select|0 +@all", "+select|0\nuser eve on nopass +@all", "+select|0\0"] {
            assert_eq!(User::nothing("bob").apply(rule.as_bytes()), Err("Syntax error".to_owned()), "{rule}");
        }
    }

    #[test]
    fn rules_on_commands_that_are_missing_here_are_kept() {
        let rules = "-@all +migrate -eval +script|load +debug|segfault +debug|sleep +select|0";
        assert_eq!(user(rules).expect("rules").root.command_rules(), rules);
    }

    #[test]
    fn parenthesized_words_form_one_selector() {
        let split = |text: &str| merged(&text.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        assert_eq!(split("on (~a +get ) (+set)").expect("rules").len(), 3);
        let wrong = split("on (~a +get").expect_err("no end");
        assert_eq!(wrong, "Unmatched parenthesis in acl selector starting at '(~a'.");
    }
}
