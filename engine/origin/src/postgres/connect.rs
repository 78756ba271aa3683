//! Opens a session: chooses a host, and negotiates TLS as `sslmode` says.
//!
//! Certificate files are read for every connection, so replaced ones take effect without a reload.

use super::authenticate::authenticate;
use super::config::{Config, Host, SslMode, Target};
use super::session::Socket;
use super::{Failure, Session, within};
use crate::tls_files;
use bytes::BytesMut;
use postgres_protocol::message::frontend;
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;

/// What a session is for.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Queries,
    /// Logical replication. PostgreSQL converts its text to this encoding.
    Replication(&'static str),
}

impl Session {
    /// Connects to the first host that fits `target_session_attrs`. If there is none, returns the last host's error.
    pub async fn open(config: &Config) -> Result<Session, Failure> {
        let mut last = Failure::malformed();
        let targets = match config.target {
            Target::PreferStandby => vec![Target::Standby, Target::Any],
            target => vec![target],
        };
        for target in targets {
            for host_index in 0..config.hosts.len() {
                let attempt = async {
                    let mut session = Session::open_at(config, host_index, Purpose::Queries).await?;
                    within(config.connect_timeout, session.check_role(target)).await.map(|()| session)
                };
                match attempt.await {
                    Ok(session) => return Ok(session),
                    Err(failure) => last = failure,
                }
            }
        }
        Err(last)
    }

    /// Connects to one host.
    pub async fn open_at(config: &Config, host_index: usize, purpose: Purpose) -> Result<Session, Failure> {
        let host = &config.hosts[host_index];
        let attempts: &[bool] = match config.ssl_mode {
            _ if host.address.starts_with('/') => &[false],
            SslMode::Disable => &[false],
            SslMode::Allow => &[false, true],
            SslMode::Prefer => &[true, false],
            SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => &[true],
        };
        let try_all = async {
            let mut first_failure = None;
            for wants_tls in attempts {
                let mut socket = open_socket(config, host).await.map_err(|error| {
                    Failure::lost(&format!("error connecting to {}:{}: {error}", host.name, host.port))
                })?;
                let has_tls = *wants_tls && (config.starts_with_tls || request_tls(&mut socket).await?);
                if !has_tls && *wants_tls && config.ssl_mode != SslMode::Prefer {
                    let refused = || Failure::lost("the database does not offer TLS; enable it, or lower sslmode");
                    return Err(first_failure.unwrap_or_else(refused));
                }
                match start(config, host, socket, has_tls, purpose).await {
                    Ok(session) => return Ok(session),
                    // Only a failed handshake, or a refusal by pg_hba.conf or a pooler, may depend on encryption.
                    Err(failure) if has_tls == *wants_tls && ["", "28000", "08P01"].contains(&&failure.code[..]) => {
                        first_failure.get_or_insert(failure);
                    }
                    Err(failure) => return Err(failure),
                }
            }
            Err(first_failure.unwrap_or_else(Failure::malformed))
        };
        let mut session = within(config.connect_timeout, try_all).await?;
        (session.host_index, session.settings) = (host_index, config.settings.clone());
        Ok(session)
    }

    async fn check_role(&mut self, target: Target) -> Result<(), Failure> {
        if target == Target::Any {
            return Ok(());
        }
        let row = self.row("SELECT pg_is_in_recovery(), current_setting('transaction_read_only') = 'on'", &[]).await?;
        let problem = match (target, row.is_true(0), row.is_true(1)) {
            (Target::Primary, true, _) => "is a standby; `write` and `invalidate` need the primary in `dsn`",
            (Target::Standby, false, _) => "is not a standby; change target_session_attrs or the hosts",
            (Target::ReadWrite, _, true) => "is read-only; change target_session_attrs or the hosts",
            (Target::ReadOnly, _, false) => "is not read-only; change target_session_attrs or the hosts",
            _ => return Ok(()),
        };
        Err(Failure::lost(&format!("the database {problem}")))
    }
}

async fn open_socket(config: &Config, host: &Host) -> io::Result<Box<dyn Socket>> {
    if host.address.starts_with('/') {
        return Ok(Box::new(UnixStream::connect(format!("{}/.s.PGSQL.{}", host.address, host.port)).await?));
    }
    let stream = TcpStream::connect((&host.address[..], host.port)).await?;
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(config.keepalive_idle).with_interval(config.keepalive_interval);
    SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    SockRef::from(&stream).set_tcp_user_timeout(Some(config.tcp_user_timeout))?;
    Ok(Box::new(stream))
}

/// Asks whether the server speaks TLS. Reads exactly one byte, so that no plain text is taken for encrypted data.
async fn request_tls(socket: &mut Box<dyn Socket>) -> Result<bool, Failure> {
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await?;
    match socket.read_u8().await? {
        b'S' => Ok(true),
        b'N' => Ok(false),
        _ => Err(Failure::malformed()),
    }
}

async fn start(
    config: &Config,
    host: &Host,
    mut socket: Box<dyn Socket>,
    has_tls: bool,
    purpose: Purpose,
) -> Result<Session, Failure> {
    let mut end_point = None;
    if has_tls {
        let mut client = tls_files::load_or_keep(&config.tls_options()?)?;
        (client.alpn_protocols, client.enable_sni) = (vec![b"postgresql".to_vec()], !config.omits_sni);
        let handshake = TlsConnector::from(Arc::new(client)).connect(tls::Config::server_name(&host.name), socket);
        let stream = handshake.await.map_err(|error| handshake_failure(&error, host))?;
        end_point = stream.get_ref().1.peer_certificates().and_then(|chain| tls::server_end_point(chain.first()?));
        socket = Box::new(stream);
    }
    let mut parameters = vec![("user", &config.user[..]), ("database", &config.database[..])];
    parameters.extend((!config.options.is_empty()).then_some(("options", &config.options[..])));
    match purpose {
        Purpose::Queries => {
            let name = config.application_name.as_deref().unwrap_or("pinion");
            parameters.extend([("application_name", name), ("client_encoding", "UTF8")]);
        }
        // Do not use the DSN's application name, which may be listed in `synchronous_standby_names`.
        Purpose::Replication(encoding) => {
            parameters.extend([("application_name", "pinion"), ("client_encoding", encoding)]);
            parameters.push(("replication", "database"));
        }
    }
    let mut session = Session::new(socket);
    frontend::startup_message(parameters, &mut session.output)?;
    authenticate(&mut session, config, host, end_point).await?;
    Ok(session)
}

fn handshake_failure(error: &io::Error, host: &Host) -> Failure {
    let reason = tls::Failure::inside(error).map_or_else(|| error.to_string(), |failure| failure.to_string());
    let reason = reason.replace("create one with basicConstraints=CA:FALSE", "name its own file there");
    Failure::lost(&format!("TLS with {} failed: {}", host.name, reason.replace("tls-ca-cert-file", "sslrootcert")))
}
