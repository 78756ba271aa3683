//! A loaded configuration, from which sessions are created.

use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection, SignatureScheme};

use crate::certificate::{Side, Validity};
use crate::files::{self, Identity};
use crate::tickets::Tickets;
use crate::trust::Trust;
use crate::{ClientAuth, Failure, LoadError, Options, Session, sni, suites};

/// The ALPN protocol by which a cluster bus proves that its node also accepts TLS on its client port.
pub const LINK_TLS_PROTOCOL: &[u8] = b"pinion-link-tls";
const HTTP_2: &[u8] = b"h2";

const HAS_SUITES: &str = "a provider has suites for both versions";

/// What an incoming connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// RESP and memcached clients.
    Clients,
    /// HTTP. No client certificate is requested.
    Http,
    /// The cluster bus, and data links from other nodes: TLS 1.3 with a client certificate, and no resumption.
    Nodes,
}

/// What an outgoing connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// A RESP port.
    Server,
    /// The cluster bus of another node.
    ClusterBus,
    /// The same, only to find out whether that node selects [`LINK_TLS_PROTOCOL`].
    LinkProbe,
}

/// When the certificates expire, in Unix seconds; `None` where there is none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Expiries {
    /// The certificate for incoming connections, or an intermediate CA of it that expires earlier.
    pub server_s: Option<u64>,
    /// The certificate for outgoing connections.
    pub client_s: Option<u64>,
    /// The trusted certificate that expires first.
    pub ca_s: Option<u64>,
}

/// Certificates, keys and protocol choices.
#[derive(Debug)]
pub struct Config {
    /// Indexed by [`Service`].
    incoming: [Arc<ServerConfig>; 3],
    /// For [`Service::Clients`], if rustls refuses the server name that a client sends.
    any_server_name: Arc<ServerConfig>,
    /// Indexed by [`Target`].
    outgoing: [Arc<ClientConfig>; 3],
    /// When its certificates expire.
    pub expiries: Expiries,
    lifetimes: Expiries,
}

impl Config {
    /// Reads the files. The new configuration resumes no session of an earlier one.
    ///
    /// # Errors
    /// A file or a choice cannot be used.
    pub fn load(options: &Options) -> Result<Config, LoadError> {
        let (provider, now) = (Arc::new(suites::provider(options)?), UnixTime::now());
        let versions = suites::versions(&options.protocols)?;
        let listed = files::authorities(options, now)?;
        let read = |files, settings| Identity::read(files, settings, &listed, now);
        let server = options.server.as_ref().map(|files| read(files, ["tls-cert-file", "tls-key-file"])).transpose()?;
        server.iter().try_for_each(|it| suites::check_key(&provider, &versions, it.key.key.algorithm()))?;
        let client = options.client.as_ref().map(|files| read(files, ["tls-client-cert-file", "tls-client-key-file"]));
        let client = client.transpose()?.or_else(|| server.clone());
        // A bundle often keeps CAs that have long expired.
        let ca =
            listed.iter().map(|it| it.validity).filter(|it| it.until_s >= now.as_secs()).min_by_key(|it| it.until_s);
        let each = |seconds: fn(Validity) -> u64| Expiries {
            server_s: server.as_ref().map(|identity| seconds(identity.validity)),
            client_s: client.as_ref().map(|identity| seconds(identity.validity)),
            ca_s: ca.map(seconds),
        };
        let (expiries, lifetimes) = (each(|it| it.until_s), each(|it| it.until_s.saturating_sub(it.from_s)));
        let parts = Parts { provider: &provider, trust: Trust::new(listed) };
        let mut peers = parts.clone();
        peers.trust.expected_names.clone_from(&options.expected_peer_names);
        if options.is_node {
            server.iter().try_for_each(|it| it.check(&peers.trust, Side::Server, now))?;
            client.iter().try_for_each(|it| it.check(&peers.trust, Side::Client, now))?;
        }
        let [server, client] = [server, client].map(|identity| Arc::new(OwnKey(identity.map(|it| it.key))));
        let mut restoring = Parts { provider: &Arc::new(sni::restoring(&provider)), ..parts.clone() };
        restoring.trust.restores_hello = true;
        let tickets =
            Tickets::new(options.session_timeout).filter(|_| !options.session_timeout.is_zero()).map(Arc::new);
        let [clients, any_server_name] = [&parts, &restoring].map(|parts| {
            let mut config = parts.incoming(&server, &versions, options.client_auth);
            if let Some(tickets) = &tickets {
                (config.ticketer, config.send_tls13_tickets) = (Arc::<Tickets>::clone(tickets), 1);
            }
            config
        });
        let mut nodes = peers.incoming(&server, &[&TLS13], ClientAuth::Required);
        nodes.alpn_protocols = vec![LINK_TLS_PROTOCOL.to_vec(), HTTP_2.to_vec()];
        let incoming = [clients, parts.incoming(&server, &versions, ClientAuth::No), nodes];
        let outgoing = [
            peers.outgoing(&client, &[&versions[..], &[&TLS13]].concat(), &[]),
            peers.outgoing(&client, &[&TLS13], &[HTTP_2]),
            peers.outgoing(&client, &[&TLS13], &[LINK_TLS_PROTOCOL, HTTP_2]),
        ];
        let (incoming, outgoing) = (incoming.map(Arc::new), outgoing.map(Arc::new));
        Ok(Config { incoming, any_server_name: Arc::new(any_server_name), outgoing, expiries, lifetimes })
    }

    /// For each of the `expiries`, the whole validity period of that certificate, in seconds.
    pub fn lifetimes(&self) -> Expiries {
        self.lifetimes
    }

    /// Begins the server's side of a session.
    ///
    /// # Errors
    /// The system provides no random numbers.
    pub fn accept(&self, service: Service) -> Result<Session, Failure> {
        let fallback = (service == Service::Clients).then(|| Arc::clone(&self.any_server_name));
        ServerConnection::new(self.for_incoming(service)).map(|it| Session::new(it.into(), fallback)).map_err(Failure)
    }

    /// Begins the client's side of a session. If `host` is a DNS name it is sent as SNI, but it is not verified.
    ///
    /// # Errors
    /// The system provides no random numbers.
    pub fn connect(&self, target: Target, host: &str) -> Result<Session, Failure> {
        let connection = ClientConnection::new(self.for_outgoing(target), Config::server_name(host));
        connection.map(|it| Session::new(it.into(), None)).map_err(Failure)
    }

    /// The configuration for a caller that runs rustls itself.
    pub fn for_incoming(&self, service: Service) -> Arc<ServerConfig> {
        Arc::clone(&self.incoming[service as usize])
    }

    /// The configuration for a caller that runs rustls itself.
    pub fn for_outgoing(&self, target: Target) -> Arc<ClientConfig> {
        Arc::clone(&self.outgoing[target as usize])
    }

    /// The name that rustls needs for a connection to `host`.
    pub fn server_name(host: &str) -> ServerName<'static> {
        ServerName::try_from(host.to_owned()).unwrap_or(std::net::Ipv4Addr::UNSPECIFIED.into())
    }
}

/// The current configuration of a process, if it uses TLS. Sessions keep the one that they began with.
#[derive(Clone, Debug, Default)]
pub struct SharedConfig(Arc<RwLock<Option<Arc<Config>>>>);

impl SharedConfig {
    /// The configuration for a new session.
    pub fn current(&self) -> Option<Arc<Config>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the configuration in all clones.
    pub fn replace(&self, config: Option<Config>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = config.map(Arc::new);
    }
}

type Versions<'a> = &'a [&'static rustls::SupportedProtocolVersion];

/// What all of rustls's configurations share.
#[derive(Clone)]
struct Parts<'a> {
    provider: &'a Arc<CryptoProvider>,
    trust: Trust,
}

impl Parts<'_> {
    fn incoming(&self, key: &Arc<OwnKey>, versions: Versions<'_>, client_auth: ClientAuth) -> ServerConfig {
        let builder = ServerConfig::builder_with_provider(Arc::new(suites::without_p384(self.provider)));
        let builder = builder.with_protocol_versions(versions).expect(HAS_SUITES);
        let mut trust = self.trust.clone();
        trust.is_mandatory = client_auth == ClientAuth::Required;
        let builder = match client_auth {
            ClientAuth::No => builder.with_no_client_auth(),
            ClientAuth::Optional | ClientAuth::Required => builder.with_client_cert_verifier(Arc::new(trust)),
        };
        let mut config = builder.with_cert_resolver(Arc::<OwnKey>::clone(key));
        (config.ignore_client_order, config.send_tls13_tickets) = (true, 0);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config
    }

    fn outgoing(&self, key: &Arc<OwnKey>, versions: Versions<'_>, protocols: &[&[u8]]) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(Arc::clone(self.provider));
        let builder = builder.with_protocol_versions(versions).expect(HAS_SUITES).dangerous();
        let builder = builder.with_custom_certificate_verifier(Arc::new(self.trust.clone()));
        let mut config = builder.with_client_cert_resolver(Arc::<OwnKey>::clone(key));
        // Every connection verifies the certificate, so an expired one is noticed.
        config.resumption = Resumption::disabled();
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        config
    }
}

/// The certificate that this side presents to every peer, if it has one.
#[derive(Debug)]
pub(crate) struct OwnKey(pub Option<Arc<CertifiedKey>>);

impl ResolvesServerCert for OwnKey {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.clone()
    }
}

impl ResolvesClientCert for OwnKey {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.clone()
    }

    fn has_certs(&self) -> bool {
        self.0.is_some()
    }
}
