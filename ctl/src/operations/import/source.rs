//! The source of an import: its nodes, what rules it out, and the fence that makes it refuse writes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use client::{Layout, SLOT_COUNT, Value};

use super::peer::{Peer, quoted};
use crate::address::{Address, DEFAULT_HOST, Url};
use crate::arguments::{Connection, SourceOptions};
use crate::failure::{Failure, Kind};
use crate::link::{INFO_WITH_SSD, Link, field, has_ssd_tier, info_field, info_number};
use crate::target::Target;

/// No primary has this many replicas, so it answers writes with NOREPLICAS. A lag of 0 would disable that.
const FENCE: [&str; 4] = ["min-replicas-to-write", "9999", "min-replicas-max-lag", "10"];
const PASSWORD_VARIABLE: &str = "PINION_SOURCE_PASSWORD";

/// The code of function libraries, by their names.
pub type Libraries = BTreeMap<Vec<u8>, Vec<u8>>;

pub struct Source {
    pub primaries: Vec<Primary>,
    /// The primaries and, in a cluster, the replicas that could take over; each with its own values of `FENCE`.
    nodes: Vec<(Peer, [String; 2])>,
}

#[derive(Clone)]
pub struct Primary {
    pub peer: Peer,
    pub slots: Vec<RangeInclusive<u16>>,
    pub is_pinion: bool,
}

impl Source {
    /// Finds the nodes, and changes nothing.
    pub fn discover(options: &SourceOptions, timeout: Duration) -> Result<Source, Failure> {
        let (peer, info) = open(options, timeout)?;
        let is_pinion = info_field(&info, "pinion_version").is_some();
        let major = info_field(&info, "redis_version").and_then(|it| it.split('.').next()?.parse::<u32>().ok());
        let (primaries, peers) = match info_number(&info, "cluster_enabled") {
            _ if major < Some(7) => return Err(peer.refusal("is older than Redis 7.0; upgrade it first")),
            0 => (vec![Primary { peer: peer.clone(), slots: vec![0..=SLOT_COUNT - 1], is_pinion }], vec![peer]),
            _ if is_pinion => return Err(peer.refusal("is in a Pinion cluster; resize that with rebalance and drain")),
            _ => cluster_of(peer)?,
        };
        let mut source = Source { primaries, nodes: Vec::new() };
        source.inspect()?;
        for mut peer in peers {
            let reply = peer.call(&["CONFIG", "GET", "min-replicas-*"])?;
            let own = [FENCE[0], FENCE[2]].map(|name| field(&reply, name).and_then(Value::as_str).unwrap_or("0"));
            if own[0] == FENCE[1] {
                let hint = "to import it again, first reset its min-replicas-to-write";
                return Err(peer.refusal(&format!("has already been switched by an import; {hint}")));
            }
            source.nodes.push((peer, own.map(str::to_owned)));
        }
        Ok(source)
    }

    /// Returns the INFO of each primary. Fails if one has something that cannot be imported.
    pub fn inspect(&mut self) -> Result<Vec<String>, Failure> {
        let inspect = |Primary { peer, slots, .. }: &mut Primary| {
            let info = peer.text(INFO_WITH_SSD)?;
            obstacle(&info).map_or(Ok(()), |obstacle| Err(peer.refusal(&obstacle)))?;
            if info_number(&info, "cluster_enabled") == 1 && !has_only(&peer.text(&["CLUSTER", "NODES"])?, slots) {
                return Err(peer.refusal("is moving slots, or has moved some; an import needs a stable layout"));
            }
            Ok(info)
        };
        self.primaries.iter_mut().map(inspect).collect()
    }

    pub fn libraries(&mut self) -> Result<Libraries, Failure> {
        let mut libraries = Libraries::new();
        for Primary { peer, .. } in &mut self.primaries {
            for library in peer.call(&["FUNCTION", "LIST", "WITHCODE"])?.items() {
                let text = |name| field(library, name).and_then(Value::as_bytes).unwrap_or_default();
                let (name, code) = (text("library_name"), text("library_code"));
                if libraries.insert(name.to_vec(), code.to_vec()).is_some_and(|other| other != code) {
                    return Err(peer.refusal(&format!("and another primary differ in the library {}", quoted(name))));
                }
            }
        }
        Ok(libraries)
    }

    /// Holds writes back. Each primary ends the pause by itself.
    pub fn pause(&mut self, length: Duration) -> Result<(), Failure> {
        let command = ["CLIENT", "PAUSE", &length.as_millis().to_string(), "WRITE"];
        self.primaries.iter_mut().try_for_each(|primary| primary.peer.call(&command).map(drop))
    }

    /// Ends a pause early, where that is possible.
    pub fn unpause(&mut self) {
        self.primaries.iter_mut().for_each(|primary| _ = primary.peer.call(&["CLIENT", "UNPAUSE"]));
    }

    /// Makes all nodes refuse writes, or restores their settings. A failure on one does not skip the others.
    pub fn set_fence(&mut self, is_fenced: bool) -> Result<(), Failure> {
        let mut result = Ok(());
        for (peer, [count, lag]) in &mut self.nodes {
            let settings = if is_fenced { FENCE } else { [FENCE[0], count, FENCE[2], lag] };
            result = result.and(peer.call(&[&["CONFIG", "SET"][..], &settings].concat()).map(drop));
        }
        result
    }

    /// The command that lifts the fence.
    pub fn undo_command(&self) -> String {
        format!("CONFIG SET {} {}", FENCE[0], self.nodes[0].1[0].escape_default())
    }
}

/// The server that the options name, and its INFO.
pub fn open(options: &SourceOptions, timeout: Duration) -> Result<(Peer, String), Failure> {
    let entry = target(options, timeout).map_err(with_source_options)?;
    let info = Link::open(&entry).and_then(|mut link| link.text(&["INFO"])).map_err(with_source_options)?;
    Ok((Peer::new(entry), info))
}

/// The login and the TLS options of the cluster are never used for the source.
fn target(options: &SourceOptions, timeout: Duration) -> Result<Target, Failure> {
    Url::parse(&options.from).map_err(|why| Kind::Usage.because(format!("--from is not valid: {why}")))?;
    let connection = Connection {
        url: Some(options.from.clone()),
        password_file: options.from_password_file.clone(),
        cacert: options.from_cacert.clone(),
        cert: options.from_cert.clone(),
        key: options.from_key.clone(),
        ..Connection::default()
    };
    let mut target = Target::new(&connection, timeout, &|_| None)?;
    target.password = target.password.or(std::env::var(PASSWORD_VARIABLE).ok().filter(|it| !it.is_empty()));
    Ok(target)
}

fn with_source_options(failure: Failure) -> Failure {
    let message = failure.message.replace("PINION_PASSWORD", PASSWORD_VARIABLE).replace("--tls", "rediss://");
    let rename = |message: String, name| message.replace(&format!("--{name}"), &format!("--from-{name}"));
    failure.kind.because(["password-file", "cacert", "cert", "key"].into_iter().fold(message, rename))
}

/// The primaries of a cluster, and all its live nodes.
pub fn cluster_of(mut entry: Peer) -> Result<(Vec<Primary>, Vec<Peer>), Failure> {
    let queried = match entry.target.address.clone() {
        Address::Tcp(host, port) => client::Address { host, port },
        Address::Unix(_) => client::Address { host: DEFAULT_HOST.to_owned(), port: 0 },
    };
    let mut layout = Layout::default();
    layout.adopt(Layout::from_cluster_slots(&entry.call(&["CLUSTER", "SLOTS"])?, &queried).unwrap_or_default(), &[]);
    if let Some(slot) = (0..SLOT_COUNT).find(|slot| layout.primary(*slot).is_none()) {
        return Err(entry.refusal(&format!("knows no primary of the slot {slot}")));
    }
    let peer = |node: &client::Address| Peer::new(entry.target.node(&node.host, node.port, 0));
    let primary = |node: &client::Address| {
        let slots = layout.ranges.iter().filter(|range| range.2 == *node).map(|range| range.0..=range.1).collect();
        Primary { peer: peer(node), slots, is_pinion: false }
    };
    let primaries = layout.nodes.iter().filter(|node| layout.has_primary(node)).map(primary).collect();
    Ok((primaries, layout.nodes.iter().map(peer).collect()))
}

/// Why the server with this INFO cannot be imported.
fn obstacle(info: &str) -> Option<String> {
    let databases = info.lines().filter_map(|line| line.strip_prefix("db")?.split_once(":keys=")?.0.parse().ok());
    Some(if info_field(info, "role") != Some("master") {
        "is a replica, or has become one; an import reads from primaries".to_owned()
    } else if has_ssd_tier(info) {
        "has an SSD tier, whose items cannot be imported; restore a backup instead".to_owned()
    } else {
        format!("has keys in db{}, and a cluster has only db0", databases.max().filter(|number: &u32| *number > 0)?)
    })
}

/// True if a node's own line of CLUSTER NODES lists these slots, and no migration.
fn has_only(nodes: &str, slots: &[RangeInclusive<u16>]) -> bool {
    let parse = |word: &str| {
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    let own = nodes.lines().find(|line| line.contains(" myself,")).unwrap_or_default();
    own.split_whitespace().skip(8).map(parse).eq(slots.iter().cloned().map(Some))
}
