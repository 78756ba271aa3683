//! The command line. Connection options have the names that redis-cli gives them.

use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{ArgAction, Args, Parser, Subcommand};
use status::text::printable;

use crate::failure::{Failure, Kind};

/// Two rounds of requests, to one node and then to all, stay within 3 s.
const READING_TIMEOUT: Duration = Duration::from_millis(1400);
const OPERATION_TIMEOUT: Duration = Duration::from_secs(5);
/// A server may have to encode a very large value.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(30);

const EPILOGUE: &str = "\
Examples:
  pinion-ctl status
  pinion-ctl -h cache1 --password-file secret doctor
  pinion-ctl -u rediss://admin@cache1:6380 --cacert ca.pem top
  pinion-ctl plan --rate 100k --data 200gb --hit-ratio 95 --zones 3
  pinion-ctl cluster drain cache3:6379 --forget --dry-run
  pinion-ctl -h cache1 inspect --from redis1:6379
  pinion-ctl -h cache1 cluster import --from redis1:6379

PINION_URL is the default for --url. Without a password in the arguments, PINION_PASSWORD or REDISCLI_AUTH is used.

Exit codes: 0 healthy or done, 1 warning, 2 critical, unreachable or failed, 3 bad usage, login or request.";

/// Shows the state of a Pinion server or cluster, changes the layout of a cluster, and takes and restores backups
#[derive(Parser)]
#[command(name = "pinion-ctl", version, disable_help_flag = true, after_help = EPILOGUE)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Command,
    /// Print JSON, also for errors
    #[arg(long, global = true, display_order = 100)]
    json: bool,
    /// Print help
    #[arg(long, global = true, action = ArgAction::Help, display_order = 101)]
    help: Option<bool>,
    #[command(flatten)]
    pub connection: Connection,
}

/// Where and how to connect.
#[derive(Args, Default)]
#[command(next_help_heading = "Connection")]
pub struct Connection {
    /// redis://[USER[:PASSWORD]@]HOST[:PORT], rediss://... for TLS, or unix:///PATH
    #[arg(short, long, global = true)]
    pub url: Option<String>,
    /// The server, or any node of the cluster [default: 127.0.0.1]
    #[arg(short, long, global = true)]
    pub host: Option<String>,
    /// Its port [default: 6379]
    #[arg(short, long, global = true, value_parser = crate::address::parse_port)]
    pub port: Option<u16>,
    /// Connect to this unix socket
    #[arg(short, long, global = true, value_name = "PATH")]
    pub socket: Option<PathBuf>,
    /// Log in as this ACL user
    #[arg(long, global = true)]
    pub user: Option<String>,
    /// The password. Other users of this host can see it in the process list
    #[arg(short = 'a', long, alias = "pass", global = true, allow_hyphen_values = true)]
    pub password: Option<String>,
    /// Read the password from this file
    #[arg(long, global = true, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Use TLS. The other TLS options imply it
    #[arg(long, global = true)]
    pub tls: bool,
    /// The CA certificates to trust
    #[arg(long, global = true, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// A directory of CA certificates to trust
    #[arg(long, global = true, value_name = "DIRECTORY")]
    pub cacertdir: Option<PathBuf>,
    /// The client certificate
    #[arg(long, global = true, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Its private key [default: the file of --cert]
    #[arg(long, global = true, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// The server name to send in the TLS handshake
    #[arg(long, global = true, value_name = "NAME")]
    pub sni: Option<String>,
    /// How long a server may take to answer [default: 1.4; 5 in an operation, 30 in an import]
    #[arg(short, long, global = true, value_name = "SECONDS", value_parser = parse_seconds)]
    pub timeout: Option<Duration>,
}

#[derive(Subcommand)]
pub enum Command {
    /// Show the verdict and the main figures of one server
    Status,
    /// List every problem with its remedy; in a cluster, those of all nodes
    Doctor,
    /// Say what other memory sizes and TTLs would do, for a server or its whole cluster
    Advise {
        /// Only for this node
        #[arg(long)]
        node: bool,
    },
    /// Find the cheapest nodes for a load, and compare their cost with Redis; without --data, for a live server
    Plan(PlanOptions),
    /// Read a running Redis or Valkey, and list what would not carry over to this Pinion
    Inspect(SourceOptions),
    /// Watch one server live; q quits
    Top(TopOptions),
    /// Show or change the nodes of a cluster
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Take a backup now; in a cluster, of every primary
    Backup,
    /// List the backups at the server's backup-url
    #[command(alias = "backups")]
    List {
        /// Only the backups with this name
        #[arg(long, value_name = "NAME")]
        from: Option<String>,
    },
    /// Download and check a backup, and change nothing
    Verify {
        /// Its ID [default: what restore would load]
        id: Option<String>,
        /// The name of the backups [default: this server's, or else the only one]
        #[arg(long, value_name = "NAME")]
        from: Option<String>,
    },
    /// Delete a backup
    Delete {
        /// Its ID
        id: String,
        /// The name of the backups [default: this server's, or else the only one]
        #[arg(long, value_name = "NAME")]
        from: Option<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Load the newest backup; in a cluster, each primary loads its slots
    Restore(RestoreOptions),
}

#[derive(Args, Default)]
pub struct RestoreOptions {
    /// The name of the backups [default: this server's, or else the only one]
    #[arg(long, value_name = "NAME")]
    pub from: Option<String>,
    /// Ignore later backups: an ID, or a time in UTC such as 2031-05-17T14:30
    #[arg(long, value_name = "TIME", value_parser = parse_until)]
    pub until: Option<String>,
    /// Delete the existing data. Without this, every primary must be empty
    #[arg(long)]
    pub replace: bool,
    /// Go on although some slots have no backup
    #[arg(long)]
    pub partial: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Args)]
pub struct PlanOptions {
    /// Requests per second at the peak, such as 100k [default: the server's present rate]
    #[arg(long, value_parser = parse_rate)]
    pub rate: Option<f64>,
    /// The size of all keys and values that may be read, such as 200gb
    #[arg(long, value_name = "SIZE", value_parser = parse_size, requires = "rate")]
    pub data: Option<f64>,
    /// The wanted hit ratio [default: 100, or the server's]
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    pub hit_ratio: Option<f64>,
    /// Availability zones
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=6))]
    pub zones: u32,
    /// Replicas per primary [default: 1 with several zones, else 0]
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=5))]
    pub replicas: Option<u32>,
    /// The mean size of a key with its value [default: 1kb, or the server's]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub item_size: Option<f64>,
    /// The percentage of their size that items keep with Pinion's compression [default: 100, or the server's]
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    pub compressed_size: Option<f64>,
    /// The share of writes among the requests [default: 10, or the server's]
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    pub writes: Option<f64>,
    /// Requests that a client sends at once
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub pipeline: u16,
    /// How unequal the popularity of keys is: 0 is uniform, and caches are mostly between 0.7 and 1.3
    #[arg(long, value_name = "EXPONENT", default_value = "0.99", value_parser = parse_exponent, requires = "data")]
    pub zipf: f64,
    /// Keep all items in memory
    #[arg(long)]
    pub no_ssd: bool,
    /// Use this table of prices and capacities
    #[arg(long, value_name = "FILE")]
    pub prices: Option<PathBuf>,
    /// Print the built-in table, as a start for your own
    #[arg(long, conflicts_with = "prices")]
    pub print_prices: bool,
    /// Also write the comparison as a page
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

#[derive(Args)]
pub struct TopOptions {
    /// The time between samples
    #[arg(short, long, value_name = "SECONDS", default_value = "1", value_parser = parse_seconds)]
    pub interval: Duration,
    /// Print this many samples, one below the other, and exit
    #[arg(short = 'n', long, value_parser = clap::value_parser!(u32).range(1..))]
    pub count: Option<u32>,
}

#[derive(Subcommand)]
pub enum ClusterCommand {
    /// Show the nodes, migrations and recent failovers
    Status,
    #[command(flatten)]
    Operation(Operation),
}

/// A change of a cluster.
#[derive(Subcommand)]
pub enum Operation {
    /// Give every primary its share of the slots
    Rebalance(Consent),
    /// Move all slots of a primary to the other primaries
    Drain {
        /// The primary: its HOST:PORT, its ID, or the start of its ID
        node: String,
        /// Then remove it and its replicas from the cluster
        #[arg(long)]
        forget: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Put a node in the place of another, and remove that one
    Replace {
        /// The node to remove, live or dead: its HOST:PORT, its ID, or the start of its ID
        old: String,
        /// A node that has joined, and has no slots
        new: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Promote a replica, by default without losing a write
    Failover {
        /// The replica, or a primary to promote its best replica: a HOST:PORT, an ID, or the start of an ID
        node: String,
        /// Do not wait for the primary. Writes that the replica lacks are lost
        #[arg(long, visible_alias = "takeover")]
        force: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Form a new majority from the remaining nodes, after most are lost for good
    Recover(Consent),
    /// Copy a running server or Redis Cluster into this cluster, compare the two, and stop the source's writes
    Import(ImportOptions),
}

#[derive(Args)]
pub struct SourceOptions {
    /// The source, or any node of it: HOST:PORT, or a URL as for --url
    #[arg(long, value_name = "SOURCE")]
    pub from: String,
    /// Read the source's password from this file [default: the variable PINION_SOURCE_PASSWORD]
    #[arg(long, value_name = "FILE")]
    pub from_password_file: Option<PathBuf>,
    /// The CA certificates to trust for the source
    #[arg(long, value_name = "FILE")]
    pub from_cacert: Option<PathBuf>,
    /// The client certificate for the source
    #[arg(long, value_name = "FILE")]
    pub from_cert: Option<PathBuf>,
    /// Its private key [default: the file of --from-cert]
    #[arg(long, value_name = "FILE")]
    pub from_key: Option<PathBuf>,
}

#[derive(Args)]
pub struct ImportOptions {
    #[command(flatten)]
    pub source: SourceOptions,
    /// Delete the cluster's keys first. Without this, it must be empty
    #[arg(long)]
    pub replace: bool,
    /// Switch once this file exists [default: ask, or with --yes as soon as possible]
    #[arg(long, value_name = "FILE")]
    pub switch_file: Option<PathBuf>,
    /// The longest pause of the source's writes
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = parse_seconds)]
    pub max_pause: Duration,
    #[command(flatten)]
    pub consent: Consent,
}

/// The options that all operations have.
#[derive(Args)]
pub struct Consent {
    /// Show the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// With --yes, also accept a plan that gives up all keys of a shard
    #[arg(long)]
    pub abandon_data: bool,
    /// Stop waiting for a migration or a sync after this long without progress
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = parse_seconds)]
    pub wait: Duration,
}

impl Arguments {
    /// Parses the program's arguments. `None` if they ask for the help or the version, which has then been printed.
    pub fn read(mut words: Vec<OsString>) -> Result<Option<Arguments>, Failure> {
        name_urls(&mut words);
        let error = match Arguments::try_parse_from(&words) {
            Ok(arguments) => return Ok(Some(arguments)),
            Err(error) => error,
        };
        let problem = match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
                let _ = error.print();
                return Ok(None);
            }
            ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand => {
                let is_cluster = words.iter().any(|word| word == "cluster");
                let choices = match is_cluster {
                    true => "status, rebalance, drain, replace, failover, recover or import",
                    false => {
                        "status, doctor, advise, plan, inspect, top, cluster, backup, list, verify, delete or restore"
                    }
                };
                format!("name a command: {choices}")
            }
            _ => one_line(&error.render().to_string(), &words),
        };
        Err(Kind::Usage.because(format!("{problem}; see pinion-ctl --help")))
    }

    /// How long a server may take to answer.
    pub fn timeout(&self) -> Duration {
        if matches!(self.command, Command::Cluster(ClusterCommand::Operation(Operation::Import(_)))) {
            return self.connection.timeout.unwrap_or(IMPORT_TIMEOUT);
        }
        let is_operation = matches!(
            self.command,
            Command::Cluster(ClusterCommand::Operation(_))
                | Command::Inspect(_)
                | Command::Backup
                | Command::List { .. }
                | Command::Verify { .. }
                | Command::Delete { .. }
                | Command::Restore(_)
        );
        self.connection.timeout.unwrap_or(if is_operation { OPERATION_TIMEOUT } else { READING_TIMEOUT })
    }
}

/// A number with one of these units, within `range`.
fn parse_number(text: &str, units: &[(&str, f64)], range: RangeInclusive<f64>) -> Option<f64> {
    let text = text.to_ascii_lowercase().replace('_', "");
    let number = |(unit, factor): &(&str, f64)| Some(text.strip_suffix(unit)?.trim().parse::<f64>().ok()? * factor);
    units.iter().chain(&[("", 1.0)]).find_map(number).filter(|number| range.contains(number))
}

fn parse_rate(text: &str) -> Result<f64, &'static str> {
    parse_number(text, &[("k", 1e3), ("m", 1e6)], 1.0..=1e10)
        .ok_or("give a number from 1 to 10000m, such as 50000 or 50k")
}

/// As in Redis, `1g` is 10^9 bytes and `1gb` is 2^30.
fn parse_size(text: &str) -> Result<f64, &'static str> {
    let binary = [("kb", 10), ("mb", 20), ("gb", 30), ("tb", 40), ("kib", 10), ("mib", 20), ("gib", 30), ("tib", 40)];
    let decimal = [("b", 1.0), ("k", 1e3), ("m", 1e6), ("g", 1e9), ("t", 1e12)];
    let units = [&binary.map(|(unit, bits)| (unit, f64::from(bits).exp2()))[..], &decimal].concat();
    parse_number(text, &units, 1.0..=1e16).ok_or("give a size from 1 byte to 9000tb, such as 200 or 1.5gb")
}

/// Returns a share. A fraction such as 0.95 is refused, because it was hardly meant as a percentage.
fn parse_percent(text: &str) -> Result<f64, &'static str> {
    let is_plain = |percent: &f64| text.ends_with('%') || *percent == 0.0 || *percent >= 1.0;
    let percent = parse_number(text, &[("%", 1.0)], 0.0..=100.0).filter(is_plain);
    percent.map(|percent| percent / 100.0).ok_or("give a percentage up to 100, such as 95; below 1, write it as 0.5%")
}

fn parse_exponent(text: &str) -> Result<f64, &'static str> {
    parse_number(text, &[], 0.0..=3.0).ok_or("give a number from 0 to 3")
}

/// Converts a time into the start of a backup's ID, which sorts like it.
fn parse_until(text: &str) -> Result<String, String> {
    const FORM: &[u8] = b"0000-00-00T00-00-00.000Z-ffffffff";
    let start = text.trim().trim_end_matches('Z').replace(' ', "T").replace(':', "-");
    let fits = |(byte, form): (u8, &u8)| match form {
        b'0' => byte.is_ascii_digit(),
        b'f' => byte.is_ascii_hexdigit(),
        _ => byte == *form,
    };
    let is_valid = [10, 13, 16, 19, 23, FORM.len()].contains(&start.len()) && start.bytes().zip(FORM).all(fits);
    is_valid
        .then_some(start)
        .ok_or_else(|| "give the ID of a backup, or a time in UTC like 2031-05-17T14:30".to_owned())
}

impl Operation {
    pub fn consent(&self) -> &Consent {
        match self {
            Operation::Rebalance(consent) | Operation::Recover(consent) => consent,
            Operation::Drain { consent, .. } => consent,
            Operation::Replace { consent, .. } => consent,
            Operation::Failover { consent, .. } => consent,
            Operation::Import(options) => &options.consent,
        }
    }
}

/// Lets a URL stand anywhere without `--url`.
fn name_urls(words: &mut [OsString]) {
    for index in 1..words.len() {
        let is_value = ["-u", "--url", "-h", "--host", "-a", "--pass", "--password", "--from"].map(OsString::from);
        let url = words[index].to_str().filter(|word| word.contains("://") && !word.starts_with('-'));
        if let Some(url) = url.filter(|_| !is_value.contains(&words[index - 1])) {
            words[index] = format!("--url={url}").into();
        }
    }
}

/// The problem and the suggestions in one of clap's messages, without what may be the password in an argument.
fn one_line(message: &str, words: &[OsString]) -> String {
    let paragraphs = message.trim_start_matches("error: ").split("\n\n");
    let paragraphs = paragraphs.filter(|it| !it.starts_with("Usage:") && !it.starts_with("For more information"));
    let joined = paragraphs.map(|it| it.split_whitespace().collect::<Vec<_>>().join(" ").replace("tip: ", ""));
    let line = joined.collect::<Vec<_>>().join("; ");
    let logins = words.iter().filter_map(|word| Some(word.to_str()?.rsplit_once('@')?.0));
    let secrets = logins.filter_map(|login| Some(login.split_once(':')?.1)).filter(|secret| !secret.is_empty());
    printable(secrets.fold(line, |line, secret| line.replace(&format!("{secret}@"), "***@")).as_bytes())
}

fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.strip_suffix('s').unwrap_or(text).parse().ok().filter(|it| (0.1..=86_400.0).contains(it));
    seconds.map(Duration::from_secs_f64).ok_or("give seconds from 0.1 to 86400")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Arguments, String> {
        let words = ["pinion-ctl"].into_iter().chain(line.split_whitespace()).map(OsString::from).collect();
        Arguments::read(words).map(Option::unwrap).map_err(|failure| failure.message)
    }

    #[test]
    fn connection_options_and_urls_may_stand_anywhere() {
        for line in ["-u redis://a status", "status --url redis://a", "redis://a status", "cluster drain 1f redis://a"]
        {
            assert_eq!(read(line).unwrap().connection.url.as_deref(), Some("redis://a"), "{line}");
        }
        let connection = read("-h a cluster rebalance -p 7 -a -x://").unwrap().connection;
        assert_eq!((connection.host.as_deref(), connection.port), (Some("a"), Some(7)));
        assert_eq!(connection.password.as_deref(), Some("-x://"));
    }

    #[test]
    fn a_mistake_gets_one_line_without_the_password() {
        for (line, expected) in [
            ("", "name a command: status, doctor"),
            ("--json cluster", "name a command: status, rebalance"),
            ("docter", "'doctor'; see pinion-ctl --help"),
            ("cluster drain", "<NODE>"),
            ("status -p 70000", "1 to 65535"),
            ("top -i NaN", "seconds from 0.1"),
            ("status admin:hunter2@cache1", "'admin:***@cache1'"),
        ] {
            let message = read(line).err().unwrap();
            assert!(message.contains(expected) && !message.contains('\n'), "{line}: {message}");
        }
    }
}
