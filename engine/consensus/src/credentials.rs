//! The credentials in the headers of a request between nodes.

use tonic::Request;
use tonic::metadata::MetadataMap;

const USER_HEADER: &str = "pinion-user";
const PASSWORD_HEADER: &str = "authorization";
const SECRET_HEADER: &str = "pinion-secret";

/// The error for a node whose credentials are not accepted.
pub const REFUSAL: &str = "wrong password: a new or forgotten node joins with the same cluster-password-file; without \
                           one, with the same masterauth or requirepass, or as an unrestricted masteruser";

/// What a node presents. An empty field is absent.
#[derive(Clone, Default)]
pub struct Credentials {
    /// The user and password of its settings, with which it can join.
    pub user: Vec<u8>,
    pub password: Vec<u8>,
    /// The secrets of its cluster, the current one first.
    pub secrets: Vec<String>,
}

impl Credentials {
    /// The credentials of a request. A malformed header counts as absent.
    pub fn of<T>(request: &Request<T>) -> Credentials {
        let header = |name| request.metadata().get(name).and_then(|it| from_hex(it.as_bytes())).unwrap_or_default();
        let secrets = request.metadata().get_all(SECRET_HEADER).into_iter();
        let secrets = secrets.filter_map(|it| String::from_utf8(from_hex(it.as_bytes())?).ok()).collect();
        Credentials { user: header(USER_HEADER), password: header(PASSWORD_HEADER), secrets }
    }

    /// Adds them to a request, in hexadecimal: a password may contain bytes that a header may not.
    pub fn write(&self, headers: &mut MetadataMap) {
        let login = [(USER_HEADER, &self.user[..]), (PASSWORD_HEADER, &self.password)];
        let secrets = self.secrets.iter().map(|secret| (SECRET_HEADER, secret.as_bytes()));
        for (name, bytes) in login.into_iter().chain(secrets).filter(|(_, bytes)| !bytes.is_empty()) {
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            headers.append(name, hex.parse().expect("hexadecimal digits are valid in a header"));
        }
    }

    /// True if these include `secret`, and it is not empty.
    pub fn has_secret(&self, secret: &str) -> bool {
        self.secrets.iter().any(|given| is_equal(given.as_bytes(), secret.as_bytes()))
    }

    /// True if `own` has a password, and these have the same.
    pub fn has_password_of(&self, own: &Credentials) -> bool {
        is_equal(&self.password, &own.password)
    }
}

/// Compares in constant time for texts of the same length.
fn is_equal(given: &[u8], own: &[u8]) -> bool {
    let differing = given.iter().zip(own).fold(0, |differing, (one, other)| differing | (one ^ other));
    !own.is_empty() && given.len() == own.len() && differing == 0
}

fn from_hex(text: &[u8]) -> Option<Vec<u8>> {
    let (pairs, []) = text.as_chunks::<2>() else { return None };
    pairs.iter().map(|pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_survive_the_headers_and_absent_ones_match_nothing() {
        let own = Credentials {
            user: b"admin".to_vec(),
            password: "p\u{e4}ss\n".into(),
            secrets: vec!["new".into(), "old".into()],
        };
        let mut request = Request::new(());
        let none = Credentials::of(&request);
        assert!(!none.has_secret("") && !none.has_password_of(&none) && !none.has_secret("new"));
        own.write(request.metadata_mut());
        let given = Credentials::of(&request);
        assert!(given.user == own.user && given.secrets == own.secrets && given.has_password_of(&own));
    }
}
