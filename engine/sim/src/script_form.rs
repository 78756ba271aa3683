//! Sends a command as an equivalent script, so that the checker covers scripts without a model of its own for them.
//!
//! The forms differ in what the server knows in advance: all keys, only the first, or none. A script that has needed
//! other cores is remembered, so most forms get a comment that makes them a new script.

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::command::{Command, Key, KeyOp, encoded};
use crate::fault_rates::pick;

const ONE_CALL: &str = "return redis.pcall(unpack(ARGV))";
/// MSET as one SET per key, which may reach another core after it has written.
const CALL_PER_KEY: &str = "for i = 2, #ARGV, 2 do redis.call('SET', ARGV[i], ARGV[i + 1]) end return {ok = 'OK'}";
const DECLARED: &str = "#!lua flags=declared-keys\n";

/// Encodes a command as an EVAL, if there is an equivalent one. With `may_be_refused`, memory is short, and only forms
/// that the server refuses like the command itself are used.
pub fn encode(command: &Command, rng: &mut StdRng, may_be_refused: bool) -> Option<Vec<u8>> {
    let inner = match command {
        Command::Silent(inner) => return encode(inner, rng, may_be_refused),
        Command::Queued(inner) => &**inner,
        _ => command,
    };
    let keys = keys_of(inner)?;
    let declared = pick(rng, &[0, 1, keys.len(), keys.len()]);
    let has_flag = declared == keys.len() && !may_be_refused && rng.random_bool(0.3);
    let is_split = matches!(inner, Command::Mset(_)) && !may_be_refused;
    let script = format!(
        "{}{} -- {}",
        if has_flag { DECLARED } else { "" },
        if is_split { CALL_PER_KEY } else { ONE_CALL },
        if rng.random_bool(0.2) { 0 } else { rng.random_range(0..400) },
    );
    let mut args = vec![Bytes::from_static(b"EVAL"), script.into(), declared.to_string().into()];
    args.extend(keys[..declared].iter().map(|key| key.name.clone()));
    args.extend(inner.args());
    Some(encoded(&args))
}

fn keys_of(command: &Command) -> Option<Vec<&Key>> {
    match command {
        // These replies would not survive a script: it gets RESP2, which loses types, and holds numbers as floats.
        Command::One(_, KeyOp::Hash(_) | KeyOp::Add(_)) => None,
        Command::One(key, _) => Some(vec![key]),
        Command::Mset(pairs) | Command::MsetNx(pairs) => Some(pairs.iter().map(|(key, _)| key).collect()),
        Command::Rename(from, to) | Command::Copy(from, to) => Some(vec![from, to]),
        Command::Mget(keys) | Command::Delete(keys, _) | Command::Exists(keys) => Some(keys.iter().collect()),
        _ => None,
    }
}
