//! A TCP proxy in front of PostgreSQL that can stall connections, drop them silently, or lead to another server.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, Ordering::SeqCst};
use std::thread;

use testkit::{Postgres, RawConnection, wait_until};

#[derive(Default)]
pub struct Proxy {
    pub dsn: String,
    pub holds_all: AtomicBool,
    pub holds_replication: AtomicBool,
    /// Where new connections go.
    pub target_port: AtomicU16,
    generation: AtomicU32,
}

impl Proxy {
    pub fn start(postgres: &Postgres) -> Arc<Proxy> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let dsn = format!("postgres://postgres@{}?sslmode=disable", listener.local_addr().unwrap());
        let proxy = Arc::new(Proxy { dsn, target_port: postgres.port.into(), ..Proxy::default() });
        let shared = proxy.clone();
        thread::spawn(move || {
            loop {
                let client = RawConnection::accept(&listener);
                let mut startup = [0; 256];
                let _ = client.peek(&mut startup);
                let is_replication = String::from_utf8_lossy(&startup).contains("replication");
                let server = RawConnection::open(shared.target_port.load(SeqCst));
                for (from, to) in [(client.duplicate(), server.duplicate()), (server, client)] {
                    let proxy = shared.clone();
                    thread::spawn(move || proxy.forward(from, to, is_replication));
                }
            }
        });
        proxy
    }

    /// Closes the open connections when they are next used, like a firewall that has expired their state.
    pub fn forget_connections(&self) {
        self.generation.fetch_add(1, SeqCst);
    }

    fn forward(&self, mut from: RawConnection, mut to: RawConnection, is_replication: bool) {
        let (generation, mut buffer) = (self.generation.load(SeqCst), [0; 8192]);
        let is_held = || self.holds_all.load(SeqCst) || (is_replication && self.holds_replication.load(SeqCst));
        // Pooled connections may be idle for any length of time.
        from.set_read_timeout(None).unwrap();
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            wait_until("the proxy forwards again", || !is_held());
            if generation != self.generation.load(SeqCst) || to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    }
}
