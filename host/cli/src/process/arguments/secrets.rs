//! Finds the secrets in a command line. It runs before parsing, so it also covers arguments that are then
//! refused.

/// The part of a flag's values that is secret.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Secret {
    None,
    All,
    /// The passwords and hashes among ACL rules.
    Rules,
}

fn secret_of(name: &[u8]) -> Secret {
    match &name.to_ascii_lowercase()[..] {
        // A renamed command is as good as a password.
        b"masterauth" | b"primaryauth" | b"rename-command" => Secret::All,
        b"user" => Secret::Rules,
        name if name.ends_with(b"pass") => Secret::All,
        _ => Secret::None,
    }
}

/// Splits `NAME=VALUE` or `NAME VALUE`.
fn split(setting: &mut [u8]) -> (Secret, Option<&mut [u8]>) {
    let at = setting.iter().position(|byte| b"= \t".contains(byte)).unwrap_or(setting.len());
    let (name, rest) = setting.split_at_mut(at);
    (secret_of(name), rest.get_mut(1..))
}

fn mask_value(secret: Secret, value: &mut [u8]) {
    match secret {
        Secret::None => mask_url(value),
        Secret::All => value.fill(b'*'),
        Secret::Rules => {
            let at = value.iter().position(|byte| b"><#!".contains(byte)).unwrap_or(value.len());
            value[at..].fill(b'*');
        }
    }
}

/// Masks the `USER:PASSWORD` of a URL.
fn mask_url(text: &mut [u8]) {
    let start = text.windows(3).position(|part| part == b"://").map(|at| at + 3);
    let end = text.iter().rposition(|byte| *byte == b'@');
    if let Some(login) = start.zip(end).and_then(|(start, end)| text.get_mut(start..end)) {
        login.fill(b'*');
    }
}

/// Replaces each byte of a secret by `*`. Zero bytes separate the arguments, and stay.
pub(super) fn mask(command_line: &mut [u8]) {
    let mut secret = Secret::None;
    let mut needs_value = false;
    for arg in command_line.split_mut(|byte| *byte == 0) {
        // The first value of a setting may start with `--`. Further ones follow up to the next flag.
        if std::mem::take(&mut needs_value) || !arg.starts_with(b"--") {
            mask_value(secret, arg);
            continue;
        }
        let (of_flag, value) = split(&mut arg[2..]);
        secret = of_flag;
        match value {
            Some(value) => mask_value(secret, value),
            None => needs_value = secret != Secret::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mask_covers_every_form_of_a_secret_and_nothing_else() {
        for (given, expected) in [
            ("redis|--requirepass|ab|--port|1", "redis|--requirepass|**|--port|1"),
            ("--RequirePass=a=b|--masterauth a|--pass|--x", "--RequirePass=***|--masterauth *|--pass|***"),
            ("--insecure|--tls-key-file-pass|a|b", "--insecure|--tls-key-file-pass|*|*"),
            ("--user|bob|on|>a|#1|+get", "--user|bob|on|**|**|+get"),
            ("--user=bob >a +get|--hz|1", "--user=bob *******|--hz|1"),
            ("s3://a:b@c/d|--expvar=http://a:b@c", "s3://***@c/d|--expvar=http://***@c"),
            ("--redis-password-file|a|a@b://c|--", "--redis-password-file|a|a@b://c|--"),
        ] {
            let mut line = given.replace('|', "\0").into_bytes();
            mask(&mut line);
            assert_eq!(String::from_utf8(line).expect("text").replace('\0', "|"), expected);
        }
    }
}
