//! The server to connect to, with the login and the TLS options, from the arguments and the environment.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use status::text::printable;

use crate::address::{Address, DEFAULT_HOST, DEFAULT_PORT, Url, parse_port, split_host};
use crate::arguments::Connection;
use crate::failure::{Failure, Kind};

/// The least that a node of a cluster gets for a reply, unless `--timeout` is given.
const REPLY_TIMEOUT: cluster::Deadline = cluster::Deadline::new(0, 30);
const PASSWORD_BYTES_MAX: u64 = 16 * 1024;
/// The system's CA certificates on Debian, Red Hat and Alpine.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Looks up a variable that is set and not empty.
type Variables<'v> = &'v dyn Fn(&str) -> Option<String>;

/// Everything that is needed to open a connection. It has no `Debug`, because of the password.
#[derive(Clone)]
pub struct Target {
    pub address: Address,
    pub user: Option<String>,
    pub password: Option<String>,
    pub tls: Option<Arc<tls::Config>>,
    pub server_name: Option<String>,
    pub timeout: Duration,
    is_timeout_given: bool,
}

impl Target {
    pub fn new(options: &Connection, timeout: Duration, variable: Variables<'_>) -> Result<Target, Failure> {
        let given = given_url(options, variable)?;
        // Beside a server, as in its container, the server's own variables apply. They are not sent to other hosts.
        let own_variable = |name: &str| variable(name).filter(|_| given.is_none());
        let own_port = own_variable("PINION_PORT").and_then(|port| parse_port(&port).ok());
        let local = Address::Tcp(DEFAULT_HOST.to_owned(), options.port.or(own_port).unwrap_or(DEFAULT_PORT));
        let user = options.user.clone().or_else(|| given.as_ref()?.user.clone());
        let password = match (&options.password, &options.password_file) {
            (Some(_), Some(_)) => return Err(Kind::Usage.because("give either --password or --password-file")),
            (None, Some(path)) => Some(read_password(path)?),
            (password, None) => password.clone().or_else(|| given.as_ref()?.password.clone()),
        };
        let mut password = password.or_else(|| variable("PINION_PASSWORD")).or_else(|| variable("REDISCLI_AUTH"));
        if password.is_none() && user.is_none() {
            let in_file = || read_password(Path::new(&own_variable("PINION_REQUIREPASS_FILE")?)).ok();
            password = own_variable("PINION_REQUIREPASS").or_else(in_file);
        }
        let files = [&options.cacert, &options.cacertdir, &options.cert, &options.key];
        let is_implied = options.sni.is_some() || files.iter().any(|file| file.is_some());
        let is_tls = options.tls || is_implied || given.as_ref().is_some_and(|url| url.is_tls);
        let tls = is_tls.then(|| load_tls(options)).transpose()?;
        let address = given.map_or(local, |url| url.address);
        Ok(Target {
            address,
            user,
            password,
            tls,
            server_name: options.sni.clone(),
            timeout,
            is_timeout_given: options.timeout.is_some(),
        })
    }

    /// Lengthens a default timeout for a cluster with a long node timeout.
    pub fn in_cluster(self, cluster: &status::Cluster) -> Target {
        let least = REPLY_TIMEOUT.of(Duration::from_millis(cluster.node_timeout_ms));
        Target { timeout: if self.is_timeout_given { self.timeout } else { self.timeout.max(least) }, ..self }
    }

    /// Another node of the same cluster, with the same login.
    pub fn node(&self, host: &str, port: u16, tls_port: u16) -> Target {
        let port = if self.tls.is_some() && tls_port != 0 { tls_port } else { port };
        Target { address: Address::Tcp(host.trim_matches(['[', ']']).to_owned(), port), ..self.clone() }
    }
}

/// Replaces the names of the server's settings in a message of the TLS library with this program's options.
pub fn with_option_names(message: &str) -> String {
    let names = [
        ("tls-ca-cert-file", "--cacert"),
        ("tls-ca-cert-dir", "--cacertdir"),
        ("tls-client-cert-file", "--cert"),
        ("set tls-client-key-file-pass, or ", ""),
        ("tls-client-key-file", "--key"),
    ];
    names.iter().fold(printable(message.as_bytes()), |message, (setting, option)| message.replace(setting, option))
}

/// The server that the options or PINION_URL name; `None` for this host.
fn given_url(options: &Connection, variable: Variables<'_>) -> Result<Option<Url>, Failure> {
    let invalid = |name: &str, why: &str| Kind::Usage.because(format!("{name} is not valid: {why}"));
    let parse = |name: &str, url: &str| Url::parse(url).map_err(|why| invalid(name, why));
    let plain = |address| Ok(Some(Url { address, user: None, password: None, is_tls: false }));
    match (&options.url, &options.host, options.port, &options.socket) {
        (None, None, None, None) => variable("PINION_URL").map(|url| parse("PINION_URL", &url)).transpose(),
        (None, None, Some(_), None) => Ok(None),
        (Some(url), None, None, None) => parse("the URL", url).map(Some),
        (None, None, None, Some(path)) => plain(Address::Unix(path.clone())),
        (None, Some(host), ..) if host.is_empty() => Err(invalid("--host", "it is empty")),
        (None, Some(host), ..) if host.contains(['/', '@']) => Err(invalid("--host", "give a URL with --url")),
        (None, Some(host), port, None) => match split_host(host).map_err(|why| invalid("--host", why))? {
            (_, Some(_)) if port.is_some() => Err(Kind::Usage.because("give the port in --host or in --port")),
            (host, own) => plain(Address::Tcp(host.to_owned(), own.or(port).unwrap_or(DEFAULT_PORT))),
        },
        _ => Err(Kind::Usage.because("name the server in one way: a URL, --host and --port, or --socket")),
    }
}

fn read_password(path: &Path) -> Result<String, Failure> {
    let name = printable(path.as_os_str().as_encoded_bytes());
    let refuse = |why: &str| Kind::Usage.because(format!("--password-file {name} {why}"));
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(PASSWORD_BYTES_MAX).read_to_string(&mut text));
    read.map_err(|error| refuse(&format!("cannot be read: {error}")))?;
    match text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']) {
        "" => Err(refuse("is empty; write the password into it")),
        lines if lines.lines().count() > 2 => Err(refuse("has several lines; it must contain only the password")),
        // The server's own file has two passwords during a rotation.
        lines => Ok(lines.lines().find(|line| !line.is_empty()).unwrap_or_default().to_owned()),
    }
}

fn load_tls(options: &Connection) -> Result<Arc<tls::Config>, Failure> {
    let client = match (options.cert.clone(), options.key.clone()) {
        (None, Some(_)) => return Err(Kind::Usage.because("--key needs --cert")),
        (None, None) => None,
        (Some(certificate), key) => {
            Some(tls::KeyPairFiles { key: key.unwrap_or(certificate.clone()), certificate, passphrase: None })
        }
    };
    let system = SYSTEM_AUTHORITIES.iter().map(Path::new).find(|path| path.exists());
    let ca_file = options.cacert.as_deref().or(system.filter(|_| options.cacertdir.is_none())).map(Path::to_path_buf);
    let options = tls::Options { client, ca_file, ca_directory: options.cacertdir.clone(), ..tls::Options::default() };
    tls::Config::load(&options).map(Arc::new).map_err(|error| Kind::Usage.because(with_option_names(&error.message)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(options: &Connection, variables: &[(&str, &str)]) -> String {
        let variable = |name: &str| variables.iter().find(|(it, _)| *it == name).map(|(_, value)| (*value).to_owned());
        match Target::new(options, Duration::from_secs(1), &variable) {
            Ok(target) => format!("{} {}", target.address, target.password.as_deref().unwrap_or("-")),
            Err(failure) => failure.message,
        }
    }

    #[test]
    fn arguments_override_variables() {
        let all = [("PINION_URL", "redis://a:1"), ("PINION_PASSWORD", "own"), ("REDISCLI_AUTH", "cli")];
        assert_eq!(resolve(&Connection::default(), &all), "a:1 own");
        assert_eq!(resolve(&Connection::default(), &all[2..]), "127.0.0.1:6379 cli");
        let url = || Connection { url: Some("redis://:url@b".to_owned()), ..Connection::default() };
        assert_eq!(resolve(&url(), &all), "b:6379 url");
        assert_eq!(resolve(&Connection { password: Some("flag".to_owned()), ..url() }, &all), "b:6379 flag");
        assert!(resolve(&Connection { port: Some(1), ..url() }, &all).contains("in one way"));
    }

    #[test]
    fn the_variables_of_a_server_apply_only_to_this_host() {
        let server = [("PINION_PORT", "7000"), ("PINION_REQUIREPASS", "secret")];
        assert_eq!(resolve(&Connection::default(), &server), "127.0.0.1:7000 secret");
        assert_eq!(resolve(&Connection { host: Some("b".to_owned()), ..Connection::default() }, &server), "b:6379 -");
        assert_eq!(resolve(&Connection::default(), &[("PINION_PORT", "tcp://192.0.2.1:1")]), "127.0.0.1:6379 -");
    }
}
