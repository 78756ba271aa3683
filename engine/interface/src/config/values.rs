//! Kinds of values that belong to particular settings.

use core::net::IpAddr;

use super::kind::{InvalidValue, Kind, Named};
use crate::text::classes::EventClasses;

/// The maximum length of a host name in bytes, as in Redis.
pub const HOST_NAME_BYTES_MAX: usize = 255;

/// Which endpoint a cluster client uses to reach a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointType {
    /// The node's IP address.
    Ip,
    /// The node's host name.
    Hostname,
    /// The endpoint that the client used for its current connection.
    UnknownEndpoint,
}

impl EndpointType {
    /// The address to give to a client; `None` means the one that it already uses.
    pub fn select<'n>(self, ip: &'n str, hostname: &'n str) -> Option<&'n str> {
        match self {
            EndpointType::Ip => Some(ip).filter(|ip| !ip.is_empty()),
            // Redis reports `?` for a hostname that is not configured.
            EndpointType::Hostname if hostname.is_empty() => Some("?"),
            EndpointType::Hostname => Some(hostname),
            EndpointType::UnknownEndpoint => None,
        }
    }
}

impl Named for EndpointType {
    const ALL: &'static [EndpointType] = &[EndpointType::Ip, EndpointType::Hostname, EndpointType::UnknownEndpoint];

    fn name(self) -> &'static str {
        match self {
            EndpointType::Ip => "ip",
            EndpointType::Hostname => "hostname",
            EndpointType::UnknownEndpoint => "unknown-endpoint",
        }
    }
}

/// An IP address, or empty.
pub struct AnnouncedIp;

impl Kind for AnnouncedIp {
    type Value = Option<IpAddr>;

    fn parse(&self, text: &str) -> Result<Option<IpAddr>, InvalidValue> {
        if text.is_empty() {
            return Ok(None);
        }
        let address = text.parse::<IpAddr>().ok().filter(|address| !address.is_unspecified());
        let hint = "use an address that clients can reach, such as 192.0.2.1, or cluster-announce-hostname for a name";
        address.map(Some).ok_or_else(|| InvalidValue::new(format!("'{text}' is not a host's IP address"), hint))
    }

    fn show(&self, value: &Option<IpAddr>) -> String {
        value.map(|address| address.to_string()).unwrap_or_default()
    }

    fn placeholder(&self) -> &'static str {
        "ADDRESS"
    }

    fn example(&self) -> String {
        "192.0.2.1".into()
    }
}

/// A host name, or empty. The limits and errors are Redis's.
pub struct HostName;

impl Kind for HostName {
    type Value = String;

    fn parse(&self, text: &str) -> Result<String, InvalidValue> {
        if text.len() > HOST_NAME_BYTES_MAX {
            return Err(InvalidValue::new("Hostnames must be less than 256 characters", ""));
        }
        let is_in_names = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.';
        match text.bytes().all(is_in_names) {
            true => Ok(text.to_owned()),
            false => Err(InvalidValue::new("Hostnames may only contain alphanumeric characters, hyphens or dots", "")),
        }
    }

    fn show(&self, value: &String) -> String {
        value.clone()
    }

    fn placeholder(&self) -> &'static str {
        "NAME"
    }

    fn example(&self) -> String {
        "cache1.example.org".into()
    }
}

/// Which clients may run DEBUG.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DebugAccess {
    /// None.
    No,
    /// All.
    Yes,
    /// Clients on this host.
    Local,
}

impl Named for DebugAccess {
    const ALL: &'static [DebugAccess] = &[DebugAccess::No, DebugAccess::Yes, DebugAccess::Local];

    fn name(self) -> &'static str {
        match self {
            DebugAccess::No => "no",
            DebugAccess::Yes => "yes",
            DebugAccess::Local => "local",
        }
    }
}

/// The channels that a new user or selector may access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PubsubDefault {
    /// None.
    ResetChannels,
    /// All.
    AllChannels,
}

impl Named for PubsubDefault {
    const ALL: &'static [PubsubDefault] = &[PubsubDefault::ResetChannels, PubsubDefault::AllChannels];

    fn name(self) -> &'static str {
        match self {
            PubsubDefault::ResetChannels => "resetchannels",
            PubsubDefault::AllChannels => "allchannels",
        }
    }
}

/// A snapshot is due once both this many seconds and this many changes have passed since the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavePoint {
    /// Seconds since the last snapshot.
    pub seconds: u64,
    /// Changes since the last snapshot.
    pub changes: u64,
}

/// Space-separated pairs of seconds and changes; empty disables snapshots.
pub struct SavePoints;

impl Kind for SavePoints {
    type Value = Vec<SavePoint>;

    fn parse(&self, text: &str) -> Result<Vec<SavePoint>, InvalidValue> {
        let refused = || {
            InvalidValue::new("Invalid save parameters", "use pairs of seconds and changes, such as \"3600 1 300 100\"")
        };
        let numbers: Option<Vec<u64>> = text.split_ascii_whitespace().map(|word| word.parse().ok()).collect();
        let numbers = numbers.ok_or_else(refused)?;
        let (pairs, rest) = numbers.as_chunks::<2>();
        let are_valid = rest.is_empty() && pairs.iter().all(|[seconds, _]| *seconds > 0);
        let point = |&[seconds, changes]: &[u64; 2]| SavePoint { seconds, changes };
        if are_valid { Ok(pairs.iter().map(point).collect()) } else { Err(refused()) }
    }

    fn show(&self, value: &Vec<SavePoint>) -> String {
        let shown: Vec<String> =
            value.iter().map(|SavePoint { seconds, changes }| format!("{seconds} {changes}")).collect();
        shown.join(" ")
    }

    fn placeholder(&self) -> &'static str {
        "SECONDS CHANGES"
    }

    fn example(&self) -> String {
        "3600 1 300 100".into()
    }
}

/// Classes of keyspace notifications, one letter each, such as "KEx".
pub struct EventClassList;

impl Kind for EventClassList {
    type Value = EventClasses;

    fn parse(&self, text: &str) -> Result<EventClasses, InvalidValue> {
        let invalid = || InvalidValue::new("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.", "");
        EventClasses::parse(text).ok_or_else(invalid)
    }

    fn show(&self, value: &EventClasses) -> String {
        value.to_string()
    }

    fn placeholder(&self) -> &'static str {
        "LETTERS"
    }

    fn example(&self) -> String {
        "Ex".into()
    }
}

/// The maximum number of percentiles.
const PERCENTILES_MAX: usize = 32;

/// Space-separated numbers from 0 to 100.
pub struct Percentiles;

impl Kind for Percentiles {
    type Value = Vec<f64>;

    fn parse(&self, text: &str) -> Result<Vec<f64>, InvalidValue> {
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        if words.len() > PERCENTILES_MAX {
            return Err(InvalidValue::new(
                format!("{} percentiles given, but the maximum is {PERCENTILES_MAX}", words.len()),
                "",
            ));
        }
        words.into_iter().map(percentile).collect()
    }

    fn show(&self, value: &Vec<f64>) -> String {
        value.iter().map(f64::to_string).collect::<Vec<_>>().join(" ")
    }

    fn placeholder(&self) -> &'static str {
        "NUMBERS"
    }

    fn range(&self) -> String {
        "each 0 to 100".into()
    }

    fn example(&self) -> String {
        "50 95 99.99".into()
    }
}

fn percentile(word: &str) -> Result<f64, InvalidValue> {
    let number = word.parse().ok().filter(|number| (0.0..=100.0).contains(number));
    number
        .ok_or_else(|| InvalidValue::new("latency-tracking-info-percentiles should contain numbers from 0 to 100", ""))
}

/// Key prefixes, separated by spaces. A `*` at the end is ignored.
pub struct Prefixes;

impl Kind for Prefixes {
    type Value = Vec<String>;

    fn parse(&self, text: &str) -> Result<Self::Value, InvalidValue> {
        let prefixes = Vec::from_iter(text.split_whitespace().map(|word| word.trim_end_matches('*').to_owned()));
        if prefixes.len() > 64 || prefixes.iter().any(|prefix| !(1..=64).contains(&prefix.len())) {
            return Err(InvalidValue::new("too many or invalid prefixes", "list at most 64, of 1 to 64 bytes each"));
        }
        Ok(prefixes)
    }

    fn show(&self, prefixes: &Self::Value) -> String {
        prefixes.join(" ")
    }

    fn placeholder(&self) -> &'static str {
        "PREFIXES"
    }

    fn example(&self) -> String {
        "session: page:".into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announced_address_is_one_that_clients_can_reach() {
        assert_eq!(AnnouncedIp.parse(""), Ok(None));
        for text in ["192.0.2.1", "2001:db8::1"] {
            assert_eq!(AnnouncedIp.show(&AnnouncedIp.parse(text).unwrap()), text);
        }
        for text in ["0.0.0.0", "::", "example.org", "192.0.2.1:6400", "*"] {
            assert_eq!(AnnouncedIp.parse(text).unwrap_err().reason, format!("'{text}' is not a host's IP address"));
        }
    }

    #[test]
    fn host_names_are_bounded() {
        let longest = "a".repeat(255);
        for text in ["", "cache-1.example.org", &longest] {
            assert_eq!(HostName.parse(text).as_deref(), Ok(text));
        }
        for text in ["a b", "a_b", "a:1", "\u{e9}", &"a".repeat(256)] {
            assert!(HostName.parse(text).unwrap_err().reason.starts_with("Hostnames m"), "{text}");
        }
    }

    #[test]
    fn save_points_are_pairs() {
        for (text, expected) in [
            ("", Some("")),
            ("3600 1  300 100", Some("3600 1 300 100")),
            ("60 0", Some("60 0")),
            ("60", None),
            ("0 1", None),
            ("a 1", None),
            ("-1 1", None),
        ] {
            let parsed = SavePoints.parse(text).ok().map(|value| SavePoints.show(&value));
            assert_eq!(parsed.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn classes_are_known_letters() {
        assert_eq!(EventClassList.parse("xE").map(|classes| EventClassList.show(&classes)).ok().as_deref(), Some("xE"));
        assert!(EventClassList.parse("E x").is_err());
    }

    #[test]
    fn percentiles_are_numbers_from_0_to_100() {
        let check = |text: &str, expected: Option<&str>| {
            let parsed = Percentiles.parse(text).ok();
            assert_eq!(parsed.map(|value| Percentiles.show(&value)).as_deref(), expected, "{text}");
        };
        check("50 99 99.9", Some("50 99 99.9"));
        check("0.0  50.0 100.0", Some("0 50 100"));
        check("", Some(""));
        check("50 a", None);
        check("101", None);
        check("-1", None);
        check("nan", None);
        check(&"1 ".repeat(33), None);
    }
}
