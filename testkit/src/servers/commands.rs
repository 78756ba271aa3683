//! Commands over a connection of the `redis` crate, to Pinion or to Redis.

use std::cell::RefCell;
use std::fmt;

use redis::{Connection, RedisResult};

use super::TIMEOUT;
use crate::wait_until;

/// Connects to a loopback port, with `TIMEOUT` for the connect and for every read.
pub fn connect(port: u16) -> RedisResult<Connection> {
    let connection = redis::Client::open(format!("redis://127.0.0.1:{port}/"))?.get_connection_with_timeout(TIMEOUT)?;
    connection.set_read_timeout(Some(TIMEOUT))?;
    Ok(connection)
}

/// Runs a command whose arguments are separated by single spaces. Returns the reply's `Debug` text, or the error.
pub fn run(client: &mut impl redis::ConnectionLike, command: &str) -> String {
    let arguments: Vec<&str> = command.split(' ').collect();
    match redis::cmd(arguments[0]).arg(&arguments[1..]).query::<redis::Value>(client) {
        Ok(value) => format!("{value:?}"),
        Err(error) => error.to_string(),
    }
}

/// Like `run`, but converts the reply to `T` and fails the test on an error.
pub fn query<T: redis::FromRedisValue>(client: &mut dyn redis::ConnectionLike, command: &str) -> T {
    let arguments: Vec<&str> = command.split(' ').collect();
    redis::cmd(arguments[0]).arg(&arguments[1..]).query(client).unwrap_or_else(|error| panic!("{command}: {error}"))
}

/// The value of an INFO field, or an empty string if there is no such field.
pub fn info_field(client: &mut Connection, name: &str) -> String {
    let text: String = redis::cmd("INFO").arg("everything").query(client).expect("INFO");
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default().to_owned()
}

/// Repeats a command until its reply, as `run` returns it, is the expected one.
#[track_caller]
pub fn wait_for_reply(client: &mut Connection, command: &str, is_expected: impl Fn(&str) -> bool) {
    wait_for_text(command, || run(client, command), is_expected);
}

/// Polls INFO until it contains all of `parts`.
#[track_caller]
pub fn wait_for_info(client: &mut Connection, parts: &[&str]) {
    wait_for_reply(client, "INFO", |info| parts.iter().all(|part| info.contains(part)));
}

/// Polls INFO until a field has the expected value.
#[track_caller]
pub fn wait_for_field(client: &mut Connection, name: &str, expected: &str) {
    wait_for_text(name, || info_field(client, name), |value| value == expected);
}

/// Waits until the server has loaded its data files.
#[track_caller]
pub fn wait_until_loaded(client: &mut Connection) {
    wait_until("the server has loaded its files", || {
        let reply = redis::cmd("PING").exec(client);
        reply.inspect_err(|error| assert!(error.to_string().contains("loading"), "{error}")).is_ok()
    });
}

/// Polls `read`, and reports its last result on a timeout.
#[track_caller]
pub fn wait_for_text(name: &str, mut read: impl FnMut() -> String, is_expected: impl Fn(&str) -> bool) {
    let last = RefCell::new(String::new());
    wait_until(fmt::from_fn(|f| write!(f, "{name} changes from {:?}", last.borrow())), || {
        last.replace(read());
        is_expected(&last.borrow())
    });
}
