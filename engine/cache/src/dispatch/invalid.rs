//! Invalid requests, which fail regardless of the client's state.

use std::borrow::Cow;

use interface::config::HIDDEN_MARK;
use interface::spec::Command;
use interface::{CommandError, KEY_TOO_LONG};
use protocol::{Reply, Request};

use crate::dispatch::{Cache, Outcome, transaction};
use crate::session::ClientIndex;

/// Why a request is invalid.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LookupError {
    UnknownCommand,
    UnknownSubcommand,
    Arity(Command),
    KeyTooLong(Command),
}

/// Replies to an invalid request.
#[cold]
pub(super) fn reject(
    cache: &mut Cache,
    client: ClientIndex,
    error: LookupError,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    if HTTP_WORDS.iter().any(|word| request.name().eq_ignore_ascii_case(word)) {
        return Outcome::Close;
    }
    let is_hidden = request.name() == HIDDEN_MARK && request.len() > 1;
    if is_hidden && cache.clients.get(client).is_peer {
        // The peer has logged in with a password. Original names work once it has reconnected as a node.
        return Outcome::Close;
    }
    let request = if is_hidden { Request::new(&request.args()[1..]) } else { request };
    let error = match error {
        LookupError::UnknownCommand => CommandError::new(unknown_command(request)),
        LookupError::UnknownSubcommand => CommandError::new(unknown_subcommand(request)),
        LookupError::Arity(command) => {
            cache.statistics.rejected[command.index()] += 1;
            match command {
                Command::EXEC => {
                    transaction::reject_exec(cache, client, "wrong number of arguments for 'exec' command")
                }
                _ => CommandError::arity(command),
            }
        }
        LookupError::KeyTooLong(command) => {
            cache.statistics.rejected[command.index()] += 1;
            KEY_TOO_LONG
        }
    };
    cache.reply_error(&error, reply);
    Outcome::Done
}

/// The first words of HTTP request lines. A web page can make a local browser send a request with commands in its body,
/// so the connection is closed without a reply, as Redis does.
const HTTP_WORDS: [&[u8]; 2] = [b"post", b"host:"];

/// How many bytes of the name, and of all arguments together, the unknown-command error quotes.
const QUOTED_BYTES_MAX: usize = 128;

fn unknown_command(request: Request<'_>) -> String {
    let mut args = String::new();
    for arg in request.args().iter().skip(1) {
        if args.len() >= QUOTED_BYTES_MAX {
            break;
        }
        args.push_str(&format!("'{}' ", quoted(arg.bytes(), QUOTED_BYTES_MAX - args.len())));
    }
    let name = quoted(request.name(), QUOTED_BYTES_MAX);
    format!("ERR unknown command '{name}', with args beginning with: {args}")
}

fn unknown_subcommand(request: Request<'_>) -> String {
    let name = quoted(request.arg(1), QUOTED_BYTES_MAX);
    let container = quoted(request.name(), QUOTED_BYTES_MAX).to_uppercase();
    format!("ERR unknown subcommand '{name}'. Try {container} HELP.")
}

/// The first `bytes_max` bytes of client input, up to a NUL, as lossy UTF-8.
fn quoted(text: &[u8], bytes_max: usize) -> Cow<'_, str> {
    let text = &text[..text.len().min(bytes_max)];
    String::from_utf8_lossy(text.split(|&b| b == 0).next().unwrap_or_default())
}
