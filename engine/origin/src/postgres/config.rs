//! The meaning of a connection string's parameters. Names and defaults are libpq's.
//!
//! Absent on purpose: the `PG*` environment variables, other than `PGPASSWORD` and `PGPASSFILE`.

use super::dsn::{self, Parameter};
use crate::tls_files;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest idle time before a TCP keepalive, which detects dead connections and keeps firewalls from dropping live
/// ones.
const KEEPALIVE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long the server's host may leave data or keepalives unacknowledged. Nothing else ends the wait for a commit.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(45);
/// Where Linux distributions keep their trusted certificates.
const SYSTEM_CA_FILES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// Parameters that tune another client's pool or driver, in the spelling of `normalized`.
const IGNORED: &str = "pgbouncer connectionlimit pooltimeout sockettimeout statementcachesize preparethreshold \
    preparedstatements preparedstatementcachesize preparedstatementcachequeries pool pooling minpoolsize maxpoolsize \
    minimumpoolsize maximumpoolsize poolmaxconns poolminconns poolmaxconnlifetime poolmaxconnidletime \
    poolhealthcheckperiod defaultqueryexecmode binaryparameters rewritebatchedinserts tcpkeepalive commandtimeout \
    includeerrordetail serverversion charset encoding clientencoding sslcompression sslcertmode krbsrvname supa \
    uselibpqcompat trustservercertificate keepalivescount sslmaxprotocolversion minprotocolversion \
    maxprotocolversion loadbalancehosts";
/// How the names of parameters begin. A word that begins otherwise may be part of a password.
const NAME_STARTS: [&str; 12] =
    ["ssl", "host", "port", "user", "db", "data", "conn", "app", "opt", "keep", "target", "channel"];

/// A parsed connection string. It has no `Debug`, because it contains the password.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Config {
    /// Never empty.
    pub hosts: Vec<Host>,
    pub user: String,
    pub database: String,
    pub options: String,
    pub target: Target,
    pub(super) password: Option<String>,
    pub(super) password_file: Option<PathBuf>,
    pub(super) application_name: Option<String>,
    /// The settings to make in each transaction.
    pub settings: Vec<(&'static str, String)>,
    pub(super) connect_timeout: Duration,
    pub(super) keepalive_idle: Duration,
    pub(super) keepalive_interval: Duration,
    pub(super) tcp_user_timeout: Duration,
    pub(super) ssl_mode: SslMode,
    pub(super) tls: tls::DatabaseOptions,
    pub(super) omits_sni: bool,
    pub(super) starts_with_tls: bool,
    /// `channel_binding`: `Some(true)` requires it, and `Some(false)` disables it.
    pub(super) channel_binding: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    /// A host name, an address, or the directory of a Unix socket.
    pub name: String,
    /// What to connect to: `hostaddr`, or else the name.
    pub address: String,
    pub port: u16,
}

/// `target_session_attrs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Target {
    #[default]
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    Standby,
    PreferStandby,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SslMode {
    Disable,
    Allow,
    #[default]
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// Parameters whose meaning depends on others.
#[derive(Default)]
struct Lists {
    hosts: String,
    addresses: String,
    ports: String,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    ssl_mode: Option<SslMode>,
    /// Prisma's way to ask for `verify-full`.
    is_strict: bool,
}

impl Config {
    /// Reads no file. The error is one line that contains no password.
    pub fn parse(text: &str) -> Result<Config, String> {
        let mut config = Config {
            connect_timeout: CONNECT_TIMEOUT,
            keepalive_idle: KEEPALIVE,
            keepalive_interval: KEEPALIVE_INTERVAL,
            tcp_user_timeout: TCP_USER_TIMEOUT,
            ..Config::default()
        };
        let mut lists = Lists::default();
        for parameter in dsn::parameters(text)? {
            config.set(&parameter, &mut lists)?;
        }
        config.hosts = lists.hosts()?;
        config.choose_tls(lists)?;
        if config.user.is_empty() {
            config.user = whoami::username().map_err(|_| "the dsn names no user; add one")?;
        }
        if config.database.is_empty() {
            config.database.clone_from(&config.user);
        }
        Ok(config)
    }

    /// The same servers, of which only the primary is used.
    pub fn for_primary(&self) -> Config {
        let target = if self.target == Target::ReadWrite { Target::ReadWrite } else { Target::Primary };
        Config { target, ..self.clone() }
    }

    /// The certificate files that connections will read.
    pub fn files(&self) -> impl Iterator<Item = PathBuf> {
        self.tls_options().into_iter().flat_map(tls_files::paths)
    }

    /// Checks those files.
    pub fn check_files(&self) -> Result<(), String> {
        match self.ssl_mode {
            SslMode::Disable => Ok(()),
            _ => tls_files::load(&self.tls_options()?).map(drop),
        }
    }

    /// True if it may connect to another host without TLS, or without checking the certificate.
    pub fn is_unverified(&self) -> bool {
        let is_local = |Host { address, .. }: &Host| {
            address.starts_with('/')
                || address == "localhost"
                || address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        let has_ca = self.ssl_mode >= SslMode::Require && self.tls_options().is_ok_and(|it| it.ca_file.is_some());
        !has_ca && !self.hosts.iter().all(is_local)
    }

    fn set(&mut self, parameter: &Parameter, lists: &mut Lists) -> Result<(), String> {
        let (name, value) = (normalized(&parameter.name), parameter.value.clone());
        let invalid = |fix: &str| format!("the dsn has an invalid {}; write {fix}", parameter.name);
        let number = || parameter.value.parse::<u32>().map(u64::from).map_err(|_| invalid("a whole number"));
        let seconds = || number().map(|count| (count > 0).then_some(Duration::from_secs(count)));
        match (&name[..], &normalized(&value)[..]) {
            ("host" | "server", _) => lists.hosts = value,
            ("hostaddr", _) => lists.addresses = value,
            ("port", _) => lists.ports = value,
            ("user" | "username" | "userid", _) => self.user = value,
            ("password", _) => self.password = Some(value),
            ("passfile", _) => self.password_file = Some(value.into()),
            ("dbname" | "database", _) => self.database = value,
            ("options", _) => self.options = value,
            ("applicationname", _) => self.application_name = Some(value),
            ("fallbackapplicationname", _) => _ = self.application_name.get_or_insert(value),
            ("schema", _) => self.settings.push(("search_path", super::quoted(&value))),
            ("currentschema" | "searchpath", _) => self.settings.push(("search_path", value)),
            ("timezone", _) => self.settings.push(("TimeZone", value)),
            ("sslaccept", "strict") => lists.is_strict = true,
            ("sslaccept", "acceptinvalidcerts") | ("sslfactory", "org.postgresql.ssl.nonvalidatingfactory") => {}
            ("connecttimeout" | "timeout", _) => self.connect_timeout = seconds()?.unwrap_or(CONNECT_TIMEOUT),
            ("keepalives", _) => _ = number()?,
            ("keepalivesidle", _) => self.keepalive_idle = seconds()?.unwrap_or(KEEPALIVE).min(KEEPALIVE),
            ("keepalivesinterval", _) => self.keepalive_interval = seconds()?.unwrap_or(KEEPALIVE_INTERVAL),
            ("keepalivesretries", _) | ("gssencmode", "disable" | "prefer") => {}
            ("gssencmode", _) => return Err(invalid("disable, and use sslmode for encryption")),
            ("tcpusertimeout", _) => self.tcp_user_timeout = Duration::from_millis(number()?),
            ("targetsessionattrs" | "targetsessionattributes" | "targetservertype", word) => {
                let all = "any, read-write, read-only, primary, standby or prefer-standby";
                self.target = target(word).ok_or_else(|| invalid(all))?;
            }
            ("sslmode" | "ssl", word) => {
                let all = "disable, allow, prefer, require, verify-ca or verify-full";
                let mode = ssl_mode(word).ok_or_else(|| invalid(all))?;
                lists.ssl_mode = lists.ssl_mode.filter(|_| name == "ssl").or(Some(mode));
            }
            ("sslrootcert" | "rootcertificate", _) => self.tls.ca_file = Some(value.into()),
            ("sslcert", _) => lists.certificate = Some(value.into()),
            ("sslkey", _) => lists.key = Some(value.into()),
            ("sslsni", _) => self.omits_sni = number()? == 0,
            ("sslminprotocolversion", word) => self.tls.needs_version_1_3 = word == "tlsv1.3",
            ("sslnegotiation", word @ ("direct" | "postgres")) => self.starts_with_tls = word == "direct",
            ("sslnegotiation", _) => return Err(invalid("postgres or direct")),
            ("channelbinding", "prefer") => self.channel_binding = None,
            ("channelbinding", word @ ("require" | "disable")) => self.channel_binding = Some(word == "require"),
            ("channelbinding", _) => return Err(invalid("disable, prefer or require")),
            _ if IGNORED.split(' ').any(|ignored| ignored == name) => {}
            _ if parameter.may_be_secret && !NAME_STARTS.iter().any(|start| name.starts_with(start)) => {
                return Err(
                    "the dsn has an unknown parameter after the password; remove it, or quote the password".into()
                );
            }
            _ => return Err(format!("the dsn has the unknown parameter {}; correct or remove it", parameter.name)),
        }
        Ok(())
    }

    fn choose_tls(&mut self, lists: Lists) -> Result<(), &'static str> {
        let is_system = self.tls.ca_file.as_deref() == Some(Path::new("system"));
        self.ssl_mode = lists.ssl_mode.unwrap_or(if is_system { SslMode::VerifyFull } else { SslMode::Prefer });
        if lists.is_strict && self.ssl_mode != SslMode::Disable {
            self.ssl_mode = SslMode::VerifyFull;
        }
        self.tls.checks_name = self.ssl_mode == SslMode::VerifyFull;
        if is_system && !self.tls.checks_name {
            return Err("sslrootcert=system trusts any public certificate; set sslmode=verify-full");
        }
        if self.starts_with_tls && self.ssl_mode < SslMode::Require {
            return Err("sslnegotiation=direct needs TLS; set sslmode=require or stricter");
        }
        self.tls.client = match (lists.certificate, lists.key) {
            (Some(certificate), Some(key)) => Some(tls::KeyPairFiles { certificate, key, passphrase: None }),
            (None, None) => None,
            _ => return Err("the dsn has only one of sslcert and sslkey; set both, or name a CA with sslrootcert"),
        };
        Ok(())
    }

    /// The TLS options, with the default files that exist now.
    pub(super) fn tls_options(&self) -> Result<tls::DatabaseOptions, &'static str> {
        let own = || home(".postgresql/root.crt").filter(|path| path.is_file());
        let ca_file = match (&self.tls.ca_file, self.ssl_mode) {
            (Some(path), _) if path == Path::new("system") => system_ca_file(),
            (Some(path), _) => Some(path.clone()),
            (None, SslMode::VerifyFull) => own().or_else(system_ca_file),
            (None, SslMode::VerifyCa | SslMode::Require) => own(),
            (None, SslMode::Disable | SslMode::Allow | SslMode::Prefer) => None,
        };
        if ca_file.is_none() && self.ssl_mode >= SslMode::VerifyCa {
            return Err("no CA is known to verify the database with; name its certificate with sslrootcert");
        }
        Ok(tls::DatabaseOptions { ca_file, ..self.tls.clone() })
    }

    /// The password from the connection string, `PGPASSWORD` or the password file.
    pub(super) fn password_for(&self, host: &Host) -> Option<String> {
        self.password.clone().or_else(|| env::var("PGPASSWORD").ok()).or_else(|| {
            let path = self.password_file.clone().or_else(|| env::var_os("PGPASSFILE").map(PathBuf::from));
            let content = fs::read_to_string(path.or_else(|| home(".pgpass"))?).ok()?;
            let name = if host.name.starts_with('/') { "localhost" } else { &host.name };
            let wanted = [name, &host.port.to_string(), &self.database, &self.user];
            content.trim_start_matches('\u{feff}').lines().find_map(|line| password_in(line, wanted))
        })
    }
}

impl Lists {
    fn hosts(&self) -> Result<Vec<Host>, &'static str> {
        let list = |text: &str| Vec::from_iter(text.split_terminator(',').map(|item| item.trim().to_owned()));
        let (names, addresses, ports) = (list(&self.hosts), list(&self.addresses), list(&self.ports));
        let count = names.len().max(addresses.len());
        if count == 0 {
            return Err("the dsn names no host; add one");
        }
        if [names.len(), addresses.len()].iter().any(|length| ![0, count].contains(length))
            || ![0, 1, count].contains(&ports.len())
        {
            return Err("the dsn has lists of different lengths; give each host one address and one port");
        }
        let host = |index: usize| {
            let written = names.get(index).unwrap_or_else(|| &addresses[index]);
            let (name, own_port) = dsn::host_and_port(written);
            let name = name.trim_matches(['[', ']']).to_owned();
            let port = own_port.or(ports.get(index).or(ports.first()).map(String::as_str)).filter(|it| !it.is_empty());
            let port = port.unwrap_or(dsn::DEFAULT_PORT).parse().ok().filter(|_| !name.is_empty())?;
            Some(Host { address: addresses.get(index).unwrap_or(&name).clone(), name, port })
        };
        let invalid = "the dsn has an invalid host or port; in a URL, write special characters in the password as %XX";
        (0..count).map(host).collect::<Option<_>>().ok_or(invalid)
    }
}

/// A name in lower case without separators, so that libpq's, JDBC's and Npgsql's spellings are equal.
fn normalized(name: &str) -> String {
    name.replace(['_', '-', ' '], "").to_ascii_lowercase()
}

fn target(word: &str) -> Option<Target> {
    Some(match word {
        "any" => Target::Any,
        "readwrite" => Target::ReadWrite,
        "readonly" => Target::ReadOnly,
        "primary" | "master" => Target::Primary,
        "standby" | "secondary" | "slave" => Target::Standby,
        "preferstandby" | "prefersecondary" | "preferslave" => Target::PreferStandby,
        _ => return None,
    })
}

fn ssl_mode(word: &str) -> Option<SslMode> {
    Some(match word {
        "disable" | "false" | "0" => SslMode::Disable,
        "allow" => SslMode::Allow,
        "prefer" => SslMode::Prefer,
        "require" | "noverify" | "true" | "1" => SslMode::Require,
        "verifyca" => SslMode::VerifyCa,
        "verifyfull" => SslMode::VerifyFull,
        _ => return None,
    })
}

/// The file with the certificates that this host trusts.
pub(crate) fn system_ca_file() -> Option<PathBuf> {
    let named = env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    named.or_else(|| SYSTEM_CA_FILES.iter().map(PathBuf::from).find(|path| path.is_file()))
}

fn home(path: &str) -> Option<PathBuf> {
    env::var_os("HOME").map(|home| Path::new(&home).join(path))
}

/// The password in a line of a password file, if the line is for this host, port, database and user.
fn password_in(line: &str, wanted: [&str; 4]) -> Option<String> {
    let (mut fields, mut letters) = (vec![String::new()], line.chars());
    while let Some(letter) = letters.next() {
        match letter {
            ':' => fields.push(String::new()),
            '\\' => fields.last_mut()?.extend(letters.next()),
            _ => fields.last_mut()?.push(letter),
        }
    }
    let is_match = fields.iter().zip(wanted).all(|(field, wanted)| field == "*" || field == wanted);
    fields.get(wanted.len()).filter(|_| is_match).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_of_common_clients_mean_the_same() {
        let expected = Config::parse("host=a,::1 port=1,2 user=u password='p \\'@/;' dbname=d sslmode=require");
        let expected = expected.unwrap();
        assert_eq!((&expected.hosts[1].name[..], expected.hosts[1].port), ("::1", 2));
        assert_eq!(expected.password.as_deref(), Some("p '@/;"));
        for text in [
            "postgres://u:p%20'%40%2F;@a:1,[::1]:2/d?sslmode=require",
            "\u{feff}postgresql+asyncpg://u:p%20'@%2F;@a:1,[::1]:2/d?ssl=require&pgbouncer=true\r\n",
            "jdbc:postgresql://a:1,[::1]:2/d?user=u&password=p%20'@/;&ssl=true&prepareThreshold=0",
            "\"postgres://u:p%20'%40%2F;@a:1,[::1]:2/d?sslmode=require\"",
            "postgresql://x:1,y:2/d?host=a,::1&user=u&password=p%20'@/;&sslmode=require",
            "postgresql:///d?host=a,::1&port=1,2&user=u&password=p%20'@/;&sslmode=require",
            "Host=a:1,[::1]:2;User ID=u; Password=\"p '@/;\";Database=d;SSL Mode=Require;Maximum Pool Size=5;",
            "host = a,::1\nport = 1,2\nuser = u password = p\\ \\'@/; dbname=d sslmode=require",
        ] {
            assert!(Config::parse(text).as_ref() == Ok(&expected), "{text}");
        }
    }

    #[test]
    fn an_error_names_the_parameter_and_no_secret() {
        for (text, expected) in [
            ("host=a password=secret sslmod=require", "unknown parameter sslmod;"),
            ("postgres://u:secret@a/d?colour=red", "unknown parameter colour;"),
            ("host=a password=top secret=x", "after the password"),
            ("host=a password=top secret", "malformed"),
            ("host=a password='secret", "malformed"),
            ("postgres://u:1/secret@a/d", "%XX"),
            ("postgres://u:1/x?secret=2@a/d", "after the password"),
            ("x postgres://u:secret@a/d?sslmode=require", "malformed"),
            ("\"postgres://u:secret@a/d?sslmode=require", "malformed"),
            ("mysql://u:secret@a/d", "another kind"),
            ("host=a sslmode=secret", "invalid sslmode"),
            ("host=a,b port=1,2,3", "different lengths"),
            ("host=a sslcert=f", "sslkey"),
            ("host=a sslrootcert=system sslmode=require", "verify-full"),
            ("user=secret", "no host"),
        ] {
            let error = Config::parse(text).err().unwrap();
            assert!(error.contains(expected) && !error.contains("secret"), "{text}: {error}");
        }
    }

    #[test]
    fn only_a_required_and_checked_certificate_verifies_another_host() {
        let texts = ["host=a", "host=a sslrootcert=f", "host=a sslrootcert=f sslmode=require", "host=127.0.0.1,/run"];
        assert_eq!(texts.map(|text| Config::parse(text).unwrap().is_unverified()), [true, true, false, false]);
    }

    #[test]
    fn a_line_of_a_password_file_matches_by_field() {
        let wanted = ["::1", "5432", "d", "u"];
        assert_eq!(password_in("\\:\\:1:*:d:u:a\\:b", wanted).as_deref(), Some("a:b"));
        assert_eq!((password_in("*:*:e:*:a", wanted), password_in("*:*:*", wanted)), (None, None));
    }
}
