//! The options of a client.

use std::fmt;
use std::time::Duration;

use client::{Address, Url};

use crate::{Client, Error, Tls};

const STALENESS_MIN: Duration = Duration::from_millis(1);
/// The server's limit.
const LEASE_MAX: Duration = Duration::from_secs(60);

/// The options of a [`Client`], from [`Client::builder`].
#[derive(Clone)]
#[must_use]
pub struct Builder {
    url: String,
    more_seeds: Vec<String>,
    options: Options,
}

#[derive(Clone)]
pub(crate) struct Options {
    pub seeds: Vec<Address>,
    /// The user and the password.
    pub login: Option<[Vec<u8>; 2]>,
    pub database: u32,
    pub tls: Option<Tls>,
    pub max_staleness: Duration,
    pub max_bytes: u64,
    pub timeout: Duration,
    pub lease: Duration,
}

impl Builder {
    pub(crate) fn new(url: &str) -> Builder {
        let options = Options {
            seeds: Vec::new(),
            login: None,
            database: 0,
            tls: None,
            max_staleness: Duration::from_millis(100),
            max_bytes: 64 << 20,
            timeout: Duration::from_secs(5),
            lease: Duration::from_secs(10),
        };
        Builder { url: url.to_owned(), more_seeds: Vec::new(), options }
    }

    /// How long after a write a read may still return the old value; 100 ms by default. There are no local hits unless
    /// it is well above the round-trip time.
    pub fn max_staleness(mut self, time: Duration) -> Builder {
        self.options.max_staleness = time;
        self
    }

    /// The size of the local cache; 64 MiB by default. Each key counts with 200 bytes of overhead. A value above
    /// a twentieth of the size may not be cached.
    pub fn max_bytes(mut self, bytes: u64) -> Builder {
        self.options.max_bytes = bytes;
        self
    }

    /// The time limit of a request, including its connections and retries; 5 s by default.
    pub fn timeout(mut self, time: Duration) -> Builder {
        self.options.timeout = time;
        self
    }

    /// How long other clients wait for a loader of [`Client::get_or_load`]; 10 s by default, and at most 60 s. The
    /// result of a slower loader is not stored.
    pub fn lease(mut self, time: Duration) -> Builder {
        self.options.lease = time;
        self
    }

    /// Logs in as this user, instead of the one in the URL.
    pub fn user(mut self, name: &str, password: impl AsRef<[u8]>) -> Builder {
        self.options.login = Some([name.into(), password.as_ref().into()]);
        self
    }

    /// Uses TLS.
    pub fn tls(mut self, tls: Tls) -> Builder {
        self.options.tls = Some(tls);
        self
    }

    /// Adds the `host:port` of another node of the cluster, or of a replica that may be promoted.
    pub fn seed(mut self, address: &str) -> Builder {
        self.more_seeds.push(address.to_owned());
        self
    }

    /// Connects, and checks that the server and the user support local caching.
    ///
    /// # Errors
    /// An option is invalid, no seed answers, or the server refuses the login.
    pub async fn connect(self) -> Result<Client, Error> {
        Client::start(self.finish().map_err(Error::Config)?).await
    }

    /// No error quotes the URL, which may have a password.
    fn finish(self) -> Result<Options, String> {
        let Builder { url, more_seeds, mut options } = self;
        let url = Url::parse(&url).ok_or_else(|| format!("the URL must be {}", Url::FORM))?;
        if url.is_tls && options.tls.is_none() {
            return Err("rediss:// needs Builder::tls with a CA".into());
        }
        (options.login, options.database) = (options.login.or(url.login), url.database);
        options.seeds.push(url.address);
        for seed in more_seeds {
            options.seeds.push(Address::parse(&seed).ok_or("a seed must be HOST[:PORT]")?);
        }
        if options.max_staleness < STALENESS_MIN || options.timeout.is_zero() {
            return Err("max_staleness must be at least 1 ms, and timeout above 0".into());
        }
        let is_lease = (Duration::from_millis(1)..=LEASE_MAX).contains(&options.lease);
        is_lease.then_some(options).ok_or_else(|| "lease must be 1 ms to 60 s".into())
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").finish_non_exhaustive()
    }
}
