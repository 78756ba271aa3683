//! Reads and writes a view in the format of Redis's nodes.conf and CLUSTER NODES.
//!
//! ```text
//! <id> <ip>:<port>@<bus port>[,<host name>[,<name>=<value>]...] <flags> <master or -> <ping> <pong> <epoch> <link>
//!     [<slots>...], all in one line
//! vars currentEpoch <epoch> lastVoteEpoch <epoch>
//! vars pinionFormat <version> clusterId <id> leaseMs <ms>     in nodes.conf; a text without it has version 1
//! vars consistency <prefix in hex>:<ms>,...                   in nodes.conf, if there are classes
//! ```
//!
//! Pinion appends `since` to the first `vars` line: the epoch in which each slot got its owner. Of the `<name>=<value>`
//! pairs it reads `tls-port`, and `weight` and `zone`, which guide slot assignment. Slots that Redis marks as migrating
//! (in brackets) stay with their owner. Failure flags are ignored.

use std::fmt::Write;
use std::ops::RangeInclusive;

use crate::{Classes, Node, NodeId, Parameters, View};

/// A parsed nodes.conf.
#[derive(Debug)]
pub struct Parsed {
    /// The cluster.
    pub view: View,
    /// The node that wrote the file.
    pub myself: Option<NodeId>,
}

/// The version of the file format. Increment it when an older reader would misread the new format.
const FORMAT_VERSION: u32 = 1;
const FORMAT_NAME: &str = "pinionFormat";

/// The flags that Redis and Valkey write.
const FLAGS: [&str; 11] = [
    "myself",
    "master",
    "primary",
    "slave",
    "replica",
    "fail?",
    "fail",
    "handshake",
    "noaddr",
    "nofailover",
    "noflags",
];

const INFALLIBLE: &str = "writing to a string succeeds";

impl View {
    /// Checks that this version of Pinion can read a text.
    ///
    /// # Errors
    /// One line that names the version of the text.
    pub fn check_format(text: &str) -> Result<(), String> {
        for line in text.lines().filter(|line| line.starts_with("vars")) {
            let version = line.split_ascii_whitespace().skip_while(|word| *word != FORMAT_NAME).nth(1);
            if let Some(version) = version.filter(|version| !matches!(version.parse(), Ok(1..=FORMAT_VERSION))) {
                return Err(format!(
                    "it has format version {version}, and this Pinion reads version {FORMAT_VERSION}; upgrade Pinion"
                ));
            }
        }
        Ok(())
    }

    /// Reads a view.
    ///
    /// # Errors
    /// One line: what is wrong, and in which line of the text.
    pub fn parse(text: &str) -> Result<Parsed, String> {
        View::check_format(text)?;
        let (mut nodes, mut epoch, mut myself) = (Vec::new(), 0, None);
        let (mut since, mut parameters, mut classes) = (Vec::new(), Parameters::default(), Classes::default());
        for (number, line) in (1..).zip(text.lines()) {
            let words: Vec<&str> = line.split_ascii_whitespace().collect();
            match words[..] {
                [] => {}
                [first, ..] if first.starts_with('#') => {}
                ["vars", ref vars @ ..] => {
                    for pair in vars.chunks(2) {
                        let bad =
                            || format!("line {number}: '{}' is not a variable with a valid value", pair.join(" "));
                        match pair {
                            ["currentEpoch", current] => epoch = current.parse().map_err(|_| bad())?,
                            ["clusterId", id] => parameters.cluster_id = id.parse().map_err(|_| bad())?,
                            ["leaseMs", ms] => parameters.lease_ms = ms.parse().map_err(|_| bad())?,
                            ["consistency", word] => classes = Classes::parse(word).ok_or_else(bad)?,
                            ["since", runs] => {
                                since = runs.split(',').map(parse_since).collect::<Option<_>>().ok_or_else(bad)?
                            }
                            // Other variables of Redis do not describe the view.
                            [_, _] => {}
                            _ => return Err(bad()),
                        }
                    }
                }
                _ => {
                    let node = parse_node(&words).map_err(|why| format!("line {number}: {why}"))?;
                    if words[2].split(',').any(|flag| flag == "myself") {
                        myself = Some(node.id);
                    }
                    epoch = epoch.max(node.epoch);
                    nodes.push(node);
                }
            }
        }
        if nodes.is_empty() {
            return Err("there is no node".to_owned());
        }
        let mut view = View::new(epoch, nodes)?.with_since(since);
        (view.parameters, view.classes) = (parameters, classes);
        Ok(Parsed { view, myself })
    }

    /// The text of nodes.conf for node `myself`, with the version of the format.
    pub fn versioned_file(&self, myself: NodeId) -> String {
        let (nodes, Parameters { cluster_id, lease_ms }) = (self.file(Some(myself)), self.parameters);
        let text = format!("{nodes}vars {FORMAT_NAME} {FORMAT_VERSION} clusterId {cluster_id} leaseMs {lease_ms}\n");
        if self.classes.is_empty() { text } else { format!("{text}vars consistency {}\n", self.classes.word()) }
    }

    /// Formats the view as a file, marking `myself` if given.
    pub fn file(&self, myself: Option<NodeId>) -> String {
        let mut text = String::new();
        for node in self.nodes() {
            let mut extra = String::new();
            if node.weight != 1 {
                write!(extra, ",weight={}", node.weight).expect(INFALLIBLE);
            }
            if node.tls_port != 0 {
                write!(extra, ",tls-port={}", node.tls_port).expect(INFALLIBLE);
            }
            if !node.zone.is_empty() {
                write!(extra, ",zone={}", node.zone).expect(INFALLIBLE);
            }
            node.write_with(&extra, Some(node.id) == myself, 0, &mut text);
        }
        write!(text, "vars currentEpoch {} lastVoteEpoch 0", self.epoch()).expect(INFALLIBLE);
        let since = self.since_runs();
        if since.iter().any(|(_, epoch)| *epoch > 0) {
            let runs: Vec<String> =
                since.iter().map(|(slots, epoch)| format!("{}-{}:{epoch}", slots.start(), slots.end())).collect();
            write!(text, " since {}", runs.join(",")).expect(INFALLIBLE);
        }
        text.push('\n');
        text
    }
}

impl Node {
    /// Appends the node's line. `heard_ms` is its last contact, in Unix milliseconds.
    pub fn write(&self, is_myself: bool, heard_ms: u64, text: &mut String) {
        self.write_with("", is_myself, heard_ms, text);
    }

    /// Like `write`, with `extra` fields of the form `,<name>=<value>` after the address.
    fn write_with(&self, extra: &str, is_myself: bool, heard_ms: u64, text: &mut String) {
        let Node { id, ip, port, bus_port, hostname, primary, epoch, slots, is_down, .. } = self;
        // The host name comes first, even if it is empty.
        let comma = if hostname.is_empty() && extra.is_empty() { "" } else { "," };
        let flags = match (is_myself, primary) {
            (true, None) => "myself,master",
            (true, Some(_)) => "myself,slave",
            (false, None) => "master",
            (false, Some(_)) => "slave",
        };
        let (fail, link) = if *is_down { (",fail", "disconnected") } else { ("", "connected") };
        let primary = primary.map_or("-".to_owned(), |primary| primary.to_string());
        write!(
            text,
            "{id} {ip}:{port}@{bus_port}{comma}{hostname}{extra} {flags}{fail} {primary} 0 {heard_ms} {epoch} {link}"
        )
        .expect(INFALLIBLE);
        for slots in slots {
            match (slots.start(), slots.end()) {
                (first, last) if first == last => write!(text, " {first}").expect(INFALLIBLE),
                (first, last) => write!(text, " {first}-{last}").expect(INFALLIBLE),
            }
        }
        text.push('\n');
    }
}

fn parse_node(words: &[&str]) -> Result<Node, String> {
    let [id, address_word, flags, primary, _ping, _pong, epoch, _link, slots @ ..] = words else {
        return Err("a node needs an ID, address, flags, primary or -, two times, epoch and link state".to_owned());
    };
    let id = NodeId::parse(id).ok_or_else(|| format!("'{id}' is not a node ID of 40 hex digits"))?;
    let mut names = address_word.split(',');
    let address = names.next().unwrap_or_default();
    let hostname = names.next().filter(|name| !name.contains('=')).unwrap_or_default().to_owned();
    let no_address = || format!("'{address}' is not an address such as 192.0.2.1:6379");
    let value = |name: &str| {
        let mut values = address_word.split(',').filter_map(|part| part.strip_prefix(name)?.strip_prefix('='));
        values.next().unwrap_or_default()
    };
    let weight = match value("weight") {
        "" => 1,
        weight => weight.parse().map_err(|_| format!("'{weight}' is not an integer weight"))?,
    };
    let (zone, tls_port) = (value("zone").to_owned(), value("tls-port").parse().unwrap_or(0));
    let (ip, ports) = address.rsplit_once(':').ok_or_else(no_address)?;
    let (port, bus_port) = ports.split_once('@').unwrap_or((ports, "0"));
    let (port, bus_port) = port.parse().ok().zip(bus_port.parse().ok()).ok_or_else(no_address)?;
    if let Some(flag) = flags.split(',').find(|flag| !FLAGS.contains(flag)) {
        return Err(format!("'{flag}' is not a known flag, such as master or slave"));
    }
    let is_replica = flags.split(',').any(|flag| flag == "slave" || flag == "replica");
    let primary = match (is_replica, NodeId::parse(primary)) {
        (false, _) => None,
        (true, None) => return Err(format!("'{primary}' is not a primary's ID")),
        (true, primary) => primary,
    };
    let epoch = epoch.parse().map_err(|_| format!("'{epoch}' is not an epoch"))?;
    let mut ranges = Vec::new();
    for slots in slots.iter().filter(|slots| !slots.starts_with('[')) {
        ranges.push(parse_slots(slots).ok_or_else(|| format!("'{slots}' is not a slot range such as 0-5460"))?);
    }
    ranges.sort_unstable_by_key(|slots| *slots.start());
    let ip = ip.trim_start_matches('[').trim_end_matches(']').to_owned();
    Ok(Node { ip, tls_port, bus_port, hostname, primary, epoch, weight, zone, slots: ranges, ..Node::new(id, port) })
}

fn parse_since(run: &str) -> Option<(RangeInclusive<u16>, u64)> {
    let (slots, epoch) = run.split_once(':')?;
    Some((parse_slots(slots)?, epoch.parse().ok()?))
}

fn parse_slots(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let slots = first.parse().ok()?..=last.parse().ok()?;
    (!slots.is_empty()).then_some(slots)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FILE: &str = "07c37dfeb235213a872192d90877d0cd55635b91 127.0.0.1:30004@31004,host4 slave \
                        e7d1eecce10fd6bb5eb35b9f99a514335d9ba9ca 0 1426238317239 4 connected\n\
                        67ed2db8d677e59ec4a4cefb06858cf2a1a89fa1 127.0.0.1:30002@31002,,tls-port=0,weight=3,zone=b \
                        master - 0 1426238316232 2 connected 5461-10922\n\
                        e7d1eecce10fd6bb5eb35b9f99a514335d9ba9ca ::1:30001@31001 myself,master - 0 0 1 connected \
                        7 0-5 [93-<-292f8b365bb7edb5e285caf0b7e6ddc7265d2f4f]\n\
                        vars currentEpoch 6 lastVoteEpoch 0\n";

    #[test]
    fn a_file_of_redis_is_read() {
        let Parsed { view, myself, .. } = View::parse(FILE).expect("a valid value");
        let [replica, second, first] = view.nodes() else { panic!("{view:?}") };
        assert_eq!((replica.host(), &*replica.hostname, replica.port), ("127.0.0.1", "host4", 30004));
        assert_eq!((replica.primary, myself, view.epoch()), (Some(first.id), Some(first.id), 6));
        assert_eq!((&*first.ip, first.bus_port, &*first.slots), ("::1", 31001, &[0..=5, 7..=7][..]));
        assert_eq!((&*second.hostname, &*second.slots), ("", &[5461..=10922][..]));
        assert_eq!((second.weight, &*second.zone, first.weight), (3, "b", 1));
        let again = View::parse(&view.file(Some(first.id))).expect("it was written");
        assert_eq!((again.view, again.myself), (view, myself));
    }

    #[test]
    fn a_wrong_line_is_named() {
        let line = "e7d1eecce10fd6bb5eb35b9f99a514335d9ba9ca 127.0.0.1:1@2 master - 0 0 1 connected 0-5";
        for (from, to, expected) in [
            ("e7d1", "", "line 2: 'eecce10fd6bb5eb35b9f99a514335d9ba9ca' is not a node ID of 40 hex digits"),
            (":1@2", "", "line 2: '127.0.0.1' is not an address such as 192.0.2.1:6379"),
            (":1@2", ":x", "line 2: '127.0.0.1:x' is not an address such as 192.0.2.1:6379"),
            ("master", "slave", "line 2: '-' is not a primary's ID"),
            ("master", "witness", "line 2: 'witness' is not a known flag"),
            ("0-5", "0-5\nvars currentEpoch x", "line 3: 'currentEpoch x' is not a variable with a valid value"),
            ("0-5", "0-5\nvars since 0-5", "line 3: 'since 0-5' is not a variable with a valid value"),
            ("0-5", "x\nvars pinionFormat 2", "it has format version 2, and this Pinion reads version 1"),
            ("0 0 1", "0 0 x", "line 2: 'x' is not an epoch"),
            ("0-5", "5-0", "line 2: '5-0' is not a slot range such as 0-5460"),
            ("connected 0-5", "", "line 2: a node needs an ID, address, flags"),
        ] {
            let why = View::parse(&format!("# nodes\n{}\n", line.replace(from, to))).expect_err(expected);
            assert!(why.starts_with(expected), "{why}");
        }
        assert_eq!(View::parse("\n\n").map(|_| ()), Err("there is no node".to_owned()));
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(
            text in "([0-9a-f]{40} [0-9.:@,a-z]{0,12} (master|slave|myself) [-0-9a-f]{0,40} [ 0-9a-z\n-]{0,40}){0,3}",
        ) {
            if let Ok(Parsed { view, .. }) = View::parse(&text) {
                let again = View::parse(&view.file(None)).expect("it was written");
                prop_assert_eq!(again.view, view);
            }
        }
    }
}
