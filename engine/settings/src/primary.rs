//! The primary's address as "HOST PORT", and the user name for it.

use cache::Primary;
use cache::config::{InvalidValue, Kind};

/// A host and a port separated by a space, or empty.
pub(super) struct PrimaryAddress;

impl Kind for PrimaryAddress {
    type Value = Option<Primary>;

    fn parse(&self, text: &str) -> Result<Option<Primary>, InvalidValue> {
        let refused = || InvalidValue::new("invalid address", "use HOST PORT, such as \"10.0.0.1 6379\"");
        match text.split_ascii_whitespace().collect::<Vec<_>>()[..] {
            [] => Ok(None),
            [host, port] => {
                let port = port.parse().ok().filter(|port| *port > 0).ok_or_else(refused)?;
                Ok(Some(Primary { host: host.to_owned(), port }))
            }
            _ => Err(refused()),
        }
    }

    fn show(&self, value: &Option<Primary>) -> String {
        value.as_ref().map_or(String::new(), |primary| format!("{} {}", primary.host, primary.port))
    }

    fn placeholder(&self) -> &'static str {
        "HOST PORT"
    }

    fn example(&self) -> String {
        "127.0.0.1 6379".into()
    }
}

/// One word, or empty.
pub(super) struct UserName;

impl Kind for UserName {
    type Value = String;

    fn parse(&self, text: &str) -> Result<String, InvalidValue> {
        match text.contains(char::is_whitespace) {
            true => Err(InvalidValue::new("the name must not contain whitespace", "")),
            false => Ok(text.to_owned()),
        }
    }

    fn show(&self, value: &String) -> String {
        value.clone()
    }

    fn placeholder(&self) -> &'static str {
        "NAME"
    }

    fn example(&self) -> String {
        "replica".into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_has_a_host_and_a_port() {
        for (text, expected) in [
            ("", Some("")),
            ("10.0.0.1  6379", Some("10.0.0.1 6379")),
            ("10.0.0.1", None),
            ("a 0", None),
            ("a b", None),
            ("a 1 2", None),
        ] {
            let parsed = PrimaryAddress.parse(text).ok().map(|value| PrimaryAddress.show(&value));
            assert_eq!(parsed.as_deref(), expected, "{text}");
        }
    }
}
