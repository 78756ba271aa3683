//! `/api/keys`: the lists that name keys or clients, for users who may run the commands that show the same.
//!
//! Invariants
//! - Every request carries its password and is checked against the users in effect. There are no sessions or cookies.
//! - A user without a password is admitted only where anyone could use the RESP port instead: from loopback, and not
//!   through a proxy or from a web page whose host name merely resolves to this host.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use base64::prelude::{BASE64_STANDARD, Engine};
use cache::config::Renames;
use cache::{Command, Config, Credential, FailedLogin, Incident, Incidents, IndexReport, KeyReport, LargeKey, Login};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HOST, HeaderMap};
use status::text::printable;
use status::{ClientEntry, CommandEntry, HotKey, IndexEntry, KeyLists, Permitted, WaitEntry};

use super::endpoints::{Endpoints, Refusal};

/// The length of each list.
pub const KEYS_MAX: usize = 10;
/// Longer names are cut.
const NAME_BYTES_MAX: usize = 256;
/// The most colons in a user name. Each costs one more check of a password.
const NAME_COLONS_MAX: usize = 16;
/// Headers that show that a proxy has passed the request on.
const PROXY_HEADERS: [&str; 5] = ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-real-ip"];

/// Checks the credentials of a request.
pub(super) fn log_in(endpoints: &Endpoints, headers: &HeaderMap, peer: SocketAddr) -> Result<Login, Refusal> {
    let unauthorized = |why: &str| (StatusCode::UNAUTHORIZED, format!("{why}\n"));
    let pair = credentials(headers).ok_or_else(|| unauthorized("log in with a user name and a password"))?;
    // Both the name and the password may contain colons.
    let colons = (0..pair.len()).filter(|at| pair[*at] == b':').take(NAME_COLONS_MAX + 1);
    let splits: Vec<_> = colons.map(|at| (if at == 0 { b"default" } else { &pair[..at] }, &pair[at + 1..])).collect();
    let live = &endpoints.process.live;
    let (acl, is_open_locally) = (live.acl(), live.settings().port != 0);
    let logins = splits.iter().rev().filter_map(|(name, password)| acl.log_in(name, password));
    let Some(login) = logins.min_by_key(Login::is_nopass) else {
        // Any longer name may include a part of the password.
        let (name, _) = splits[0];
        let mut incidents = Incidents::default();
        incidents.note(Incident::WrongPassword, || peer.to_string());
        endpoints.process.incidents.add(&mut incidents);
        endpoints.samples.borrow_mut().failed_logins += 1;
        let (credential, address) = (Credential::Password, &peer.to_string());
        live.note_failed_login(FailedLogin { credential, port: "dashboard", name, address });
        return Err(unauthorized("wrong user name or password, or the user is disabled"));
    };
    if login.is_nopass() && !(is_open_locally && is_local(headers, peer)) {
        let why = "this user has no password; set requirepass, or create a user with ACL SETUSER\n";
        return Err((StatusCode::FORBIDDEN, why.to_owned()));
    }
    Ok(login)
}

/// Merges the cores' lists, as far as the user may see them.
pub(super) fn lists(reports: &[KeyReport], login: &Login, renames: &Renames) -> KeyLists {
    let mut hot: Vec<_> = reports.iter().flat_map(|report| &report.hot).collect();
    hot.sort_by_key(|key| std::cmp::Reverse(key.weight));
    let hot =
        hot.into_iter().map(|it| HotKey { key: shown(&it.key), database: it.database as u64, requests: it.weight });
    let largest = LargeKey::merge(reports.iter().map(|report| report.largest.clone()), KEYS_MAX).into_iter();
    let largest = largest.map(|LargeKey { key, database, kind, bytes }| status::LargeKey {
        key: shown(&key),
        database: database as u64,
        kind: kind.name().to_owned(),
        bytes,
    });
    let slow = reports.iter().flat_map(|report| &report.slow).map(|entry| CommandEntry {
        time_ms: entry.unix_seconds * 1000,
        duration_us: entry.amount,
        arguments: entry.request.args.iter().map(|arg| shown(arg)).collect(),
        client: entry.request.address.clone(),
        client_name: shown(entry.request.client_name.as_bytes()),
    });
    let mut waiting = Vec::from_iter(reports.iter().flat_map(|report| &report.waiting));
    waiting.sort_by_key(|client| client.rank());
    let waiting = waiting.into_iter().map(|client| WaitEntry {
        id: client.id,
        client: shown(client.address.as_bytes()),
        client_name: shown(client.name.as_bytes()),
        reason: client.wait.reason.name().to_owned(),
        holder: client.wait.holder.map(|holder| holder.to_string()).unwrap_or_default(),
        duration_us: client.waited_us,
    });
    KeyLists {
        hot_keys: permitted(login, renames, Command::HOTKEYS_TOP, hot),
        largest_keys: permitted(login, renames, Command::PINION_BIGKEYS, largest),
        slow_commands: permitted(login, renames, Command::SLOWLOG_GET, slow),
        indexes: match Command::find(b"ft.info") {
            Some(command) => permitted(login, renames, command, indexes(reports)),
            None => Permitted::Entries(Vec::new()),
        },
        clients: permitted(login, renames, Command::CLIENT_LIST, clients(reports).into_iter()),
        waiting_clients: permitted(login, renames, Command::CLIENT_LIST, waiting),
    }
}

fn indexes(reports: &[KeyReport]) -> impl Iterator<Item = IndexEntry> {
    let mut all = Vec::new();
    reports.iter().for_each(|report| IndexReport::merge(&mut all, &report.indexes));
    all.sort_by_key(|index| std::cmp::Reverse(index.bytes));
    all.into_iter().map(|IndexReport { database, name, documents, bytes, building_shards, queries }| IndexEntry {
        name: shown(&name),
        database: database as u64,
        documents,
        bytes,
        is_building: building_shards > 0,
        queries: queries.count,
        query_us: queries.total_us,
    })
}

/// Adds up each client's connections to all cores.
fn clients(reports: &[KeyReport]) -> Vec<ClientEntry> {
    let mut groups = Vec::from_iter(reports.iter().flat_map(|report| &report.clients));
    groups.sort_by(|one, other| other.requests.total_cmp(&one.requests));
    let mut merged = BTreeMap::new();
    for group in groups {
        let entry = merged.entry((&group.host, &group.name)).or_insert_with(|| {
            let [host, name, user] = [&group.host, &group.name, &group.user].map(|text| shown(text.as_bytes()));
            ClientEntry { host, name, user, command: group.command.to_owned(), ..ClientEntry::default() }
        });
        (entry.connections, entry.requests) = (entry.connections + group.connections, entry.requests + group.requests);
    }
    let mut entries = Vec::from_iter(merged.into_values());
    entries.sort_by(|one, other| other.requests.total_cmp(&one.requests));
    entries
}

fn permitted<T>(login: &Login, renames: &Renames, command: Command, entries: impl Iterator<Item = T>) -> Permitted<T> {
    match login.missing_rule(command) {
        None if renames.hides(command) => Permitted::Denied(format!("rename-command hides {}", command.name())),
        None => Permitted::Entries(entries.take(KEYS_MAX).collect()),
        Some(rule) => Permitted::Denied(format!("This user lacks the ACL rule {rule}")),
    }
}

fn shown(name: &[u8]) -> String {
    match name.split_at_checked(NAME_BYTES_MAX) {
        Some((start, rest @ [_, ..])) => format!("{}... ({} more bytes)", printable(start), rest.len()),
        _ => printable(name),
    }
}

/// The user name, a colon and the password, from HTTP's Basic scheme (RFC 7617).
fn credentials(headers: &HeaderMap) -> Option<Vec<u8>> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let pair = BASE64_STANDARD.decode(token.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    pair.contains(&b':').then_some(pair)
}

fn is_local(headers: &HeaderMap, peer: SocketAddr) -> bool {
    let is_loopback = |ip: IpAddr| ip.to_canonical().is_loopback();
    let authority = headers.get(HOST).and_then(|host| hyper::http::uri::Authority::try_from(host.as_bytes()).ok());
    let names_loopback =
        |host: &str| host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(is_loopback);
    is_loopback(peer.ip())
        && authority.is_some_and(|authority| names_loopback(authority.host()))
        && !PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}
