//! Checks a reply against its request template. Checks that depend on connection state are in `conversation.rs`.

use harness::query::shown;

use super::draw::is_value_of;
use crate::wire::Value;

/// Checks `value` against a template's reply types and error codes. Returns the number of values verified.
pub fn judge(args: &[Vec<u8>], replies: &str, codes: &str, value: &Value<'_>) -> Result<u64, String> {
    if let Value::Error(text) = value {
        return refused_command(args, codes, text);
    }
    for reply in replies.split(' ') {
        let is_right = match (reply, value) {
            ("ok", Value::Simple(text)) => *text == b"OK",
            ("simple", Value::Simple(_)) | ("int", Value::Integer(_)) | ("bulk", Value::Bulk(_)) => true,
            ("nil", Value::Null) | ("array", Value::Array(_)) | ("map", Value::Map(_)) => true,
            ("double", Value::Double(_)) | ("bool", Value::Boolean(_)) => true,
            ("value", Value::Bulk(text)) => return belongs(&args[1], text),
            ("values", Value::Array(values)) => return values_belong(&args[1..], values),
            _ => false,
        };
        if is_right {
            return echoes(args, value);
        }
    }
    Err(format!("expected {}", if replies.is_empty() { "an error" } else { replies }))
}

/// Accepts an error reply if its code is allowed.
pub fn refused(codes: &str, text: &[u8]) -> Result<u64, String> {
    let code = code(text);
    // WRONGTYPE is always allowed: a corrupted request may create a key of any type under any name, and other commands
    // may copy it.
    match matches!(code, "OOM" | "WRONGTYPE") || codes.split(' ').any(|allowed| allowed == code) {
        true => Ok(0),
        false => Err(format!("{code} is not an allowed error")),
    }
}

/// Like `refused`. Commands such as JSON.GET have the texts of Redis's modules, which often lack the code ERR.
pub fn refused_command(args: &[Vec<u8>], codes: &str, text: &[u8]) -> Result<u64, String> {
    let is_of_module = args.first().is_some_and(|name| name.contains(&b'.'));
    let lacks_code = code(text).contains(char::is_lowercase) || code(text) == "EOF";
    refused(codes, if is_of_module && lacks_code { b"ERR" } else { text })
}

/// The code of an error.
pub fn code(text: &[u8]) -> &str {
    let word = text.split(|byte| *byte == b' ').next().unwrap_or_default();
    std::str::from_utf8(word).unwrap_or("?")
}

fn belongs(key: &[u8], value: &[u8]) -> Result<u64, String> {
    match is_value_of(key, value) {
        true => Ok(1),
        false => Err(format!("not a value of {}: {}", shown(key), shown(&value[value.len().saturating_sub(40)..]))),
    }
}

fn values_belong(keys: &[Vec<u8>], values: &[Value<'_>]) -> Result<u64, String> {
    if keys.len() != values.len() {
        return Err(format!("{} values for {} keys", values.len(), keys.len()));
    }
    let mut verified = 0;
    for (key, value) in keys.iter().zip(values) {
        verified += match value {
            Value::Bulk(text) => belongs(key, text)?,
            Value::Null => 0,
            _ => return Err(format!("{value:?} is not a value")),
        };
    }
    Ok(verified)
}

/// Checks the replies of ECHO, PING and KEYS, which depend on their arguments.
fn echoes(args: &[Vec<u8>], value: &Value<'_>) -> Result<u64, String> {
    match (args, value) {
        ([name, text], Value::Bulk(echo)) if name == b"ECHO" || name == b"PING" => match text.as_slice() == *echo {
            true => Ok(1),
            false => Err("that is not what was sent".into()),
        },
        ([name, glob], Value::Array(keys)) if name == b"KEYS" && glob == b"v:1*" => {
            let is_meant = |key: &Value<'_>| matches!(key, Value::Bulk(key) if key.starts_with(b"v:1"));
            if keys.iter().all(is_meant) { Ok(0) } else { Err("a key that does not match".into()) }
        }
        _ => Ok(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::soak::draw::Draw;

    #[track_caller]
    fn check(line: &str, replies: &str, codes: &str, value: &Value<'_>, is_right: bool) {
        let args: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        assert_eq!(judge(&args, replies, codes, value).is_ok(), is_right, "{line} {value:?}");
    }

    #[test]
    fn only_allowed_replies_pass() {
        check("SET k v", "ok nil", "", &Value::Simple(b"OK"), true);
        check("SET k v", "ok nil", "", &Value::Simple(b"QUEUED"), false);
        check("SET k v", "ok nil", "", &Value::Integer(1), false);
        check("SET k v", "ok", "", &Value::Error(b"ERR syntax error"), false);
        check("SET k v", "ok", "ERR", &Value::Error(b"ERR syntax error"), true);
        check("SET k v", "ok", "ERR", &Value::Error(b"NOPERM no"), false);
        check("GET k", "value", "", &Value::Error(b"WRONGTYPE no"), true);
        check("SET k v", "ok", "", &Value::Error(b"OOM no"), true);
        check("SET k v", "ok", "ERR", &Value::Error(b"Unknown argument"), false);
        check("BF.INSERT k 1", "ok", "ERR", &Value::Error(b"Unknown argument"), true);
        check("BF.INSERT k 1", "ok", "ERR", &Value::Error(b"NOPERM no"), false);
        check("ECHO a", "bulk", "", &Value::Bulk(b"b"), false);
        check("SET k v NX XX", "", "ERR", &Value::Simple(b"OK"), false);
    }

    #[test]
    fn a_value_of_another_key_is_wrong() {
        let own = Draw::new(1, 1).value_of(b"v:1");
        check("GET v:1", "value nil", "", &Value::Bulk(&own), true);
        check("GET v:2", "value nil", "", &Value::Bulk(&own), false);
        check("MGET v:1 v:2", "values", "", &Value::Array(vec![Value::Bulk(&own), Value::Null]), true);
        check("MGET v:2 v:1", "values", "", &Value::Array(vec![Value::Bulk(&own), Value::Null]), false);
        check("MGET v:1 v:2", "values", "", &Value::Array(vec![Value::Bulk(&own)]), false);
    }
}
