//! A client that sends nothing until it has all its replies, with sizes that cross each buffer's and chunk's limit.
//!
//! A further request would wake a connection that has forgotten a reply, so pipelines hide that fault. Here the reply
//! never comes, and the run fails.

use std::io;

use super::servers::Pair;
use super::step::Command;

/// Buffers and chunks have such sizes, in KiB.
const BOUNDARIES_KIB: [usize; 10] = [2, 4, 8, 16, 32, 64, 96, 128, 256, 1024];
/// A value is so much shorter than its request, at most.
const FRAME_BYTES_MAX: usize = 48;
/// The size of the elements of a growing collection, and the counts at which it is read. The first two cross two chunks
/// of a long reply, and the last crosses the number of large values in one send twice.
const GROWTHS: [(usize, [usize; 2]); 3] = [(1000, [120, 300]), (4001, [28, 100]), (17_000, [28, 70])];
/// How to add the element `_` with the number `#`, and how to read all.
const COLLECTIONS: [[&str; 2]; 3] =
    [["RPUSH k _", "LRANGE k 0 -1"], ["ZADD k # _", "ZRANGE k 0 -1 WITHSCORES"], ["XADD k #-1 f _", "XRANGE k - +"]];

/// Runs all sizes on both servers. Returns the number of replies that were compared.
pub fn run(pair: &mut Pair<'_>) -> io::Result<usize> {
    let mut count = compare(pair, &["RESET", "FLUSHALL"], 0, "")?;
    for bytes in BOUNDARIES_KIB.into_iter().flat_map(|kib| kib * 1024 - FRAME_BYTES_MAX..=kib * 1024 + 1) {
        count += compare(pair, &["SET k _"], 0, &"v".repeat(bytes))?;
        count += compare(pair, &["GET k", "STRLEN k"], 0, "")?;
    }
    for ([add, read], (bytes, [from, to])) in COLLECTIONS.into_iter().flat_map(|it| GROWTHS.map(|growth| (it, growth)))
    {
        count += compare(pair, &["DEL k"], 0, "")?;
        for number in 1..=to {
            count += compare(pair, &[add], number, &format!("{number:0bytes$}"))?;
            let reads: [&[&str]; 3] = [&[read], &[read, "EXISTS k"], &["MULTI", read, "EXISTS k", "EXEC", "PING"]];
            for commands in reads.into_iter().filter(|_| number >= from) {
                count += compare(pair, commands, 0, "")?;
            }
        }
    }
    Ok(count)
}

/// Sends commands in one pipeline, and waits for all their replies.
fn compare(pair: &mut Pair<'_>, texts: &[&str], number: usize, value: &str) -> io::Result<usize> {
    let word = |word: &str| if word == "_" { value.to_owned() } else { word.replace('#', &number.to_string()) };
    let commands = Vec::from_iter(texts.iter().map(|text| Command::of(text.split(' ').map(word))));
    let (ours, theirs) = (pair[0].exchange(&commands)?, pair[1].exchange(&commands)?);
    match commands.iter().zip(ours.iter().zip(&theirs)).find(|(_, (ours, theirs))| ours != theirs) {
        Some((command, (ours, theirs))) => Err(io::Error::other(format!(
            "the replies to {command} differ: {} bytes instead of {}",
            ours.len(),
            theirs.len()
        ))),
        None => Ok(commands.len()),
    }
}
