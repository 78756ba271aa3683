//! The commands of the order check in memcached's text protocol.

use rand::rngs::StdRng;

use super::command::{Command, Step, Value, key_name};

/// Draws a command that the protocol has, and appends its request.
pub(super) fn write_random(rng: &mut StdRng, mut new_value: impl FnMut() -> u32, out: &mut Vec<u8>) -> Command {
    loop {
        let step = match Command::random(rng, &mut new_value).0.remove(0) {
            Step::Get(key) => Step::Mget(vec![key]),
            Step::Del(keys) => Step::Del(vec![keys[0]]),
            step => step,
        };
        let request = match &step {
            Step::Set(key, value) => format!("set {} 0 0 {}\r\n{value}", key_name(*key), value.to_string().len()),
            Step::Del(keys) => format!("delete {}", key_name(keys[0])),
            Step::Mget(keys) => format!("get {}", Vec::from_iter(keys.iter().copied().map(key_name)).join(" ")),
            _ => continue,
        };
        out.extend(request.bytes().chain(*b"\r\n"));
        return Command(vec![step]);
    }
}

/// Appends what a line of the reply to `command` shows. Returns true if it is the last line.
pub(super) fn parse_line(command: &Command, line: &str, seen: &mut Vec<Value>) -> Result<bool, String> {
    let unexpected = || format!("the reply to {command:?} has {line}");
    match (&command.0[0], &Vec::from_iter(line.split(' '))[..]) {
        (Step::Set(..), ["STORED"]) => {}
        (Step::Del(_), ["DELETED" | "NOT_FOUND"]) => seen.push(Some((line == "DELETED").into())),
        (Step::Mget(keys), ["END"]) => seen.resize(keys.len(), None),
        (Step::Mget(keys), ["VALUE", name, ..]) => {
            let missing_count = keys[seen.len()..].iter().position(|key| key_name(*key) == *name);
            seen.resize(seen.len() + missing_count.ok_or_else(unexpected)?, None);
            return Ok(false);
        }
        _ => {
            seen.push(Some(line.parse().map_err(|_| unexpected())?));
            return Ok(false);
        }
    }
    Ok(true)
}
