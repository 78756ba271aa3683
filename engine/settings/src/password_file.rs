//! Reads a file with a password, and during a rotation a second one.
//!
//! Invariant: nothing that may be a comment or a part of a password becomes a password silently.

use std::path::Path;

use cache::config::PASSWORD_BYTES_MAX;

use super::text_file::{FileText, ReadFile, describe};
use super::{InvalidValue, Secret};

/// The read and write permission bits for "others".
const MODE_OTHERS_RW: u32 = 0o006;
/// The widths at which `xxd -p`, `openssl` and `base64` wrap their output.
const WRAP_WIDTHS: [usize; 3] = [60, 64, 76];
/// A shorter line after one of such a width is not taken for a password.
const TAIL_BYTES_MIN: usize = 9;

/// Reads the password file of `setting`.
pub(super) fn read(
    setting: &str,
    path: &Path,
    read_file: ReadFile<'_>,
    warnings: &mut Vec<String>,
) -> Result<Secret, InvalidValue> {
    let shown = path.display();
    let unreadable = |reason| {
        let hint = "specify a readable file with the password on its first line";
        InvalidValue::new(format!("{shown} cannot be read: {reason}"), hint)
    };
    let FileText { text, mode } = read_file(path).map_err(|error| unreadable(describe(&error)))?;
    let mut passwords = Vec::from_iter(text.trim_start_matches('\u{feff}').lines().filter(|line| !line.is_empty()));
    passwords.dedup();
    let Some(password) = passwords.first() else {
        return Err(InvalidValue::new(format!("{shown} is empty"), "add a password to it, or remove the setting"));
    };
    // A comment or a stray space must not become a valid password.
    let has_remarks = passwords.iter().any(|line| line.trim_start().starts_with('#') || line.trim().is_empty());
    if passwords.len() > if has_remarks { 1 } else { 2 } {
        let hint = "keep only the password in it, and during a rotation a second one";
        return Err(InvalidValue::new(format!("{shown} has more than two lines, or a comment"), hint));
    }
    if passwords.iter().any(|password| password.len() > PASSWORD_BYTES_MAX) {
        let reason = format!("{shown} holds a password of more than {PASSWORD_BYTES_MAX} bytes");
        return Err(InvalidValue::new(reason, "use a shorter one"));
    }
    if let [first, second] = passwords[..]
        && may_be_wrapped(first, second)
    {
        let hint = "write a long password on one line, as base64 -w 0 does";
        if second.len() < TAIL_BYTES_MIN {
            return Err(InvalidValue::new(format!("{shown} holds one password that is wrapped over two lines"), hint));
        }
        warnings.push(format!("{setting} {shown} may hold one wrapped password, but each line is a password; {hint}"));
    }
    if mode & MODE_OTHERS_RW != 0 {
        let mode = mode & 0o777;
        warnings.push(format!("{setting} {shown} is accessible to all users (mode {mode:o}); chmod 600"));
    }
    Ok(Secret::from_file((*password).to_owned()).with_second(passwords.get(1).map(|it| (*it).to_owned())))
}

/// True if an encoder could have written both lines for one value.
fn may_be_wrapped(first: &str, second: &str) -> bool {
    let is_encoded = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/-_".contains(&byte));
    let has_widths = WRAP_WIDTHS.contains(&first.len()) && second.len() <= first.len();
    has_widths && is_encoded(first) && is_encoded(second.trim_end_matches('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapped_password_is_refused_or_warned_about_and_a_rotation_is_not() {
        for (first_bytes, second, expected) in [
            (76, "QUJD", None),
            (64, "QUJDRA==", None),
            (76, "QUJDREVGR0g=", Some(1)),
            (60, &"0a".repeat(30), Some(1)),
            (64, &"a".repeat(65), Some(0)),
            (64, "old.pass", Some(0)),
            (32, "old", Some(0)),
        ] {
            let (text, mut warnings) = (format!("{}\r\n{second}\r\n", "b".repeat(first_bytes)), Vec::new());
            let read_file = |_: &Path| Ok(FileText { text: text.clone(), mode: 0o600 });
            let secret = read("requirepass-file", Path::new("p"), &read_file, &mut warnings).ok();
            assert!(secret.iter().all(|secret| secret.accepted().count() == 2));
            assert_eq!(secret.map(|_| warnings.len()), expected, "{text}");
        }
    }
}
