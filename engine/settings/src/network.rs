//! Value types for addresses, socket permissions and output buffer limits.

use cache::config::{Form, InvalidValue, Kind, parse_bytes, parse_unsigned};

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

/// The maximum number of bind addresses, which sizes the listener array.
const BIND_ADDRESSES_MAX: usize = 16;

/// The class of ordinary clients.
const OUTPUT_CLASS: &str = "normal";

/// The other classes, each with all of its names.
const OTHER_CLASSES: [&[&str]; 2] = [&["slave", "replica"], &["pubsub"]];
/// Indexes into `OTHER_CLASSES`.
const REPLICA: usize = 0;
const PUBSUB: usize = 1;
/// Redis's default limits for these classes.
const REPLICA_DEFAULT: Bounds = [256 << 20, 64 << 20, 60];
const PUBSUB_DEFAULT: Bounds = [32 << 20, 8 << 20, 60];

/// An address to listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BindAddress {
    /// The IP address. The unspecified address means all addresses of its family.
    pub ip: IpAddr,
    /// Set by a leading `-`: skip the address if the host does not have it.
    pub optional: bool,
}

/// Addresses separated by spaces or commas.
pub(super) struct AddressList;

impl Kind for AddressList {
    type Value = Vec<BindAddress>;

    fn parse(&self, text: &str) -> Result<Vec<BindAddress>, InvalidValue> {
        let mut addresses = Vec::new();
        for word in text.split([' ', ',', '\t']).filter(|word| !word.is_empty()) {
            let address = address(word)?;
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        match addresses.len() {
            0 => Err(InvalidValue::new("no address to listen on", "specify one, or set port to 0 to disable TCP")),
            count if count > BIND_ADDRESSES_MAX => Err(InvalidValue::new(
                format!("{count} addresses given, but the maximum is {BIND_ADDRESSES_MAX}"),
                "use *",
            )),
            _ => Ok(addresses),
        }
    }

    fn show(&self, value: &Vec<BindAddress>) -> String {
        value.iter().map(written).collect::<Vec<_>>().join(" ")
    }

    fn placeholder(&self) -> &'static str {
        "ADDRESSES"
    }

    fn example(&self) -> String {
        "* -::*".into()
    }
}

/// An address and port, or empty.
pub(super) struct Endpoint;

impl Kind for Endpoint {
    type Value = Option<SocketAddr>;

    fn parse(&self, text: &str) -> Result<Option<SocketAddr>, InvalidValue> {
        match text.trim() {
            "" => Ok(None),
            // With port 0 the kernel would pick a port that no client could know.
            text => match text.parse::<SocketAddr>() {
                Ok(address) if address.port() != 0 => Ok(Some(address)),
                Ok(_) | Err(_) => Err(InvalidValue::new(
                    format!("'{text}' is not an address with a port"),
                    "use the form 127.0.0.1:9121 or [::1]:9121",
                )),
            },
        }
    }

    fn show(&self, value: &Option<SocketAddr>) -> String {
        value.map(|address| address.to_string()).unwrap_or_default()
    }

    fn placeholder(&self) -> &'static str {
        "ADDRESS:PORT"
    }

    fn example(&self) -> String {
        "[::1]:9100".into()
    }
}

fn address(word: &str) -> Result<BindAddress, InvalidValue> {
    let (name, optional) = match word.strip_prefix('-') {
        Some(name) => (name, true),
        None => (word, false),
    };
    let ip = match name {
        "*" => Ok(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
        "::*" => Ok(IpAddr::V6(Ipv6Addr::UNSPECIFIED)),
        "localhost" => Ok(IpAddr::V4(Ipv4Addr::LOCALHOST)),
        name => name.parse(),
    };
    let ip = ip.map_err(|_| {
        let hint = "use IP addresses such as 127.0.0.1 or ::1, * for all of IPv4, ::* for all of IPv6";
        InvalidValue::new(format!("'{word}' is not an IP address"), hint)
    })?;
    Ok(BindAddress { ip, optional })
}

fn written(address: &BindAddress) -> String {
    let optional = if address.optional { "-" } else { "" };
    match address.ip {
        IpAddr::V4(ip) if ip.is_unspecified() => format!("{optional}*"),
        IpAddr::V6(ip) if ip.is_unspecified() => format!("{optional}::*"),
        ip => format!("{optional}{ip}"),
    }
}

/// Permission bits in octal.
pub(super) struct OctalMode;

impl Kind for OctalMode {
    type Value = u32;

    fn parse(&self, text: &str) -> Result<u32, InvalidValue> {
        let octal = !text.is_empty() && text.bytes().all(|byte| (b'0'..=b'7').contains(&byte));
        let mode = u32::from_str_radix(text, 8).ok().filter(|&mode| octal && mode <= 0o777);
        mode.ok_or_else(|| InvalidValue::new("argument must be an octal mode", "write 0 to 777, such as 700"))
    }

    fn show(&self, value: &u32) -> String {
        format!("{value:o}")
    }

    fn placeholder(&self) -> &'static str {
        "MODE"
    }

    fn form(&self) -> Form {
        Form::Number
    }

    fn range(&self) -> String {
        "0 to 777".into()
    }

    fn example(&self) -> String {
        "700".into()
    }
}

/// Limits on a client's unsent replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimits {
    /// Unsent bytes above which the client is disconnected; 0 disables the limit.
    pub hard_bytes: u64,
    /// Unsent bytes above which the server stops reading from the client; 0 disables the limit.
    pub soft_bytes: u64,
    /// Time above `soft_bytes` after which the client is disconnected; zero disables the limit.
    pub soft_time: Duration,
    /// The limits that were set for the other classes.
    others: [Option<Bounds>; OTHER_CLASSES.len()],
}

/// Hard bytes, soft bytes, seconds.
type Bounds = [u64; 3];

impl OutputLimits {
    /// The limits for replicas.
    pub fn for_replicas(&self) -> Bounds {
        self.others[REPLICA].unwrap_or(REPLICA_DEFAULT)
    }

    /// The limits for subscribers.
    pub fn for_subscribers(&self) -> Bounds {
        self.others[PUBSUB].unwrap_or(PUBSUB_DEFAULT)
    }
}

/// `CLASS HARD SOFT SECONDS`, repeated for any number of classes, as in Redis. Classes that are not listed keep their
/// limits.
pub(super) struct OutputLimitClasses;

impl OutputLimitClasses {
    fn unbounded() -> OutputLimits {
        OutputLimits { hard_bytes: 0, soft_bytes: 0, soft_time: Duration::ZERO, others: [None; OTHER_CLASSES.len()] }
    }
}

impl Kind for OutputLimitClasses {
    type Value = OutputLimits;

    fn parse(&self, text: &str) -> Result<OutputLimits, InvalidValue> {
        self.change(&OutputLimitClasses::unbounded(), text)
    }

    fn change(&self, now: &OutputLimits, text: &str) -> Result<OutputLimits, InvalidValue> {
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let (classes, rest) = words.as_chunks::<4>();
        if classes.is_empty() || !rest.is_empty() {
            let reason = "Wrong number of arguments in buffer limit configuration.";
            return Err(InvalidValue::new(reason, "write normal HARD SOFT SECONDS"));
        }
        let mut limits = *now;
        for &[class, hard, soft, seconds] in classes {
            let is = |name: &&str| name.eq_ignore_ascii_case(class);
            let other = OTHER_CLASSES.iter().position(|names| names.iter().any(is));
            if other.is_none() && !is(&OUTPUT_CLASS) {
                let reason = "Invalid client class specified in buffer limit configuration.";
                return Err(InvalidValue::new(reason, "the classes are normal, replica and pubsub"));
            }
            let bounds = bounds(hard, soft, seconds).ok_or_else(|| {
                let reason = "Error in hard, soft or soft_seconds setting in buffer limit configuration.";
                InvalidValue::new(reason, "use two sizes and a number of seconds, such as normal 1gb 1mb 0")
            })?;
            match other {
                Some(other) => limits.others[other] = Some(bounds),
                None => {
                    [limits.hard_bytes, limits.soft_bytes, _] = bounds;
                    limits.soft_time = Duration::from_secs(bounds[2]);
                }
            }
        }
        Ok(limits)
    }

    fn show(&self, value: &OutputLimits) -> String {
        let OutputLimits { hard_bytes, soft_bytes, soft_time, others } = value;
        let mut text = format!("{OUTPUT_CLASS} {hard_bytes} {soft_bytes} {}", soft_time.as_secs());
        for (names, bounds) in OTHER_CLASSES.iter().zip(others) {
            if let Some([hard, soft, seconds]) = bounds {
                text.push_str(&format!(" {} {hard} {soft} {seconds}", names[0]));
            }
        }
        text
    }

    fn placeholder(&self) -> &'static str {
        "LIMITS"
    }

    fn example(&self) -> String {
        "normal 64mb 256kb 60".into()
    }
}

fn bounds(hard: &str, soft: &str, seconds: &str) -> Option<Bounds> {
    Some([parse_bytes(hard)?, parse_bytes(soft)?, parse_unsigned(seconds, 0, u32::MAX.into()).ok()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_redis_style() {
        let check = |text, expected: &str| {
            assert_eq!(AddressList.show(&AddressList.parse(text).unwrap()), expected, "{text}");
        };
        check("127.0.0.1", "127.0.0.1");
        check("127.0.0.1 -::1", "127.0.0.1 -::1");
        check(" 10.0.0.1,10.0.0.2\t10.0.0.1 ", "10.0.0.1 10.0.0.2");
        check("* -::*", "* -::*");
        check("0.0.0.0 ::", "* ::*");
        check("localhost", "127.0.0.1");
        let parsed = AddressList.parse("-::1").unwrap();
        assert_eq!(parsed, [BindAddress { ip: IpAddr::V6(Ipv6Addr::LOCALHOST), optional: true }]);
    }

    #[test]
    fn endpoint_requires_a_nonzero_port() {
        assert_eq!(Endpoint.parse(" 127.0.0.1:9121 ").unwrap(), Some(([127, 0, 0, 1], 9121).into()));
        assert_eq!(Endpoint.parse("").unwrap(), None);
        for text in ["127.0.0.1:0", "127.0.0.1", "9121"] {
            assert_eq!(Endpoint.parse(text).unwrap_err().reason, format!("'{text}' is not an address with a port"));
        }
    }

    #[test]
    fn invalid_addresses_are_named_in_the_error() {
        let check = |text, reason| assert_eq!(AddressList.parse(text).unwrap_err().reason, reason, "{text}");
        check("", "no address to listen on");
        check(" , ", "no address to listen on");
        check("127.0.0.1 example.org", "'example.org' is not an IP address");
        check("127.0.0.1:6379", "'127.0.0.1:6379' is not an IP address");
        check("1.2.3", "'1.2.3' is not an IP address");
        let many = (0..17).map(|n| format!("10.0.0.{n}")).collect::<Vec<_>>().join(" ");
        check(&many, "17 addresses given, but the maximum is 16");
    }

    #[test]
    fn modes_are_octal() {
        assert_eq!(OctalMode.parse("700"), Ok(0o700));
        assert_eq!(OctalMode.parse("0777"), Ok(0o777));
        for text in ["", "8", "1000", "-1", "+7", "0o7", "rwx"] {
            assert_eq!(OctalMode.parse(text).unwrap_err().reason, "argument must be an octal mode", "{text}");
        }
    }

    #[test]
    fn output_limits_take_units() {
        let limits = OutputLimitClasses.parse("NORMAL 2mb 1kb 10").unwrap();
        let expected = (2 << 20, 1024, Duration::from_secs(10));
        assert_eq!((limits.hard_bytes, limits.soft_bytes, limits.soft_time), expected);
        assert_eq!(OutputLimitClasses.show(&limits), "normal 2097152 1024 10");
    }

    /// Redis operators set the replica limits without listing the other classes, and expect CONFIG GET to show them
    /// all.
    #[test]
    fn unlisted_classes_keep_their_limits() {
        let mut limits = OutputLimitClasses.parse("normal 1mb 1kb 10").unwrap();
        for (text, expected) in [
            ("replica 256mb 64mb 60", "normal 1048576 1024 10 slave 268435456 67108864 60"),
            ("pubsub 1 2 3 normal 4 5 6", "normal 4 5 6 slave 268435456 67108864 60 pubsub 1 2 3"),
            ("slave 0 0 0", "normal 4 5 6 slave 0 0 0 pubsub 1 2 3"),
        ] {
            limits = OutputLimitClasses.change(&limits, text).unwrap();
            assert_eq!(OutputLimitClasses.show(&limits), expected);
            assert_eq!(OutputLimitClasses.parse(expected), Ok(limits));
        }
    }

    #[test]
    fn malformed_output_limits_get_redis_errors() {
        let check = |text, reason: &str| {
            assert!(OutputLimitClasses.parse(text).unwrap_err().reason.starts_with(reason), "{text}");
        };
        check("", "Wrong number of arguments");
        check("normal 0 0", "Wrong number of arguments");
        check("normal 0 0 0 normal 0 0", "Wrong number of arguments");
        check("master 0 0 0", "Invalid client class");
        check("normal abc 0 0", "Error in hard, soft or soft_seconds");
        check("normal 0 -1 0", "Error in hard, soft or soft_seconds");
        check("normal 0 0 1s", "Error in hard, soft or soft_seconds");
    }
}
