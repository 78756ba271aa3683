//! A TCP proxy in front of a node, which can delay or hold back requests and replies.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener};
use std::sync::{Arc, Condvar, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use super::ledger::now_ns;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Requests,
    Replies,
}

/// Its threads end with their connections, or with the process.
#[derive(Clone, Default)]
pub struct Gate {
    held: Arc<(Mutex<Option<Direction>>, Condvar)>,
    /// In each direction.
    delay_ns: u64,
}

impl Gate {
    pub fn with_delay(delay_ns: u64) -> Gate {
        Gate { delay_ns, ..Gate::default() }
    }

    pub fn listen() -> io::Result<TcpListener> {
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
    }

    pub fn forward(&self, listener: TcpListener, target: SocketAddr) -> io::Result<()> {
        let gate = self.clone();
        let serve = move || {
            for near in listener.incoming().flatten() {
                let gate = gate.clone();
                let _ = thread::Builder::new().spawn(move || gate.serve(near.into(), target));
            }
        };
        thread::Builder::new().spawn(serve).map(drop)
    }

    pub fn hold(&self, direction: Option<Direction>) {
        *self.held.0.lock().unwrap_or_else(PoisonError::into_inner) = direction;
        self.held.1.notify_all();
    }

    pub fn is_holding(&self) -> bool {
        self.held.0.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    fn serve(self, near: Socket, target: SocketAddr) -> io::Result<()> {
        let far = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        far.connect(&target.into())?;
        far.set_tcp_nodelay(true).and(near.set_tcp_nodelay(true))?;
        let (other, from, to) = (self.clone(), far.try_clone()?, near.try_clone()?);
        thread::Builder::new().spawn(move || other.copy(Direction::Replies, from, to))?;
        self.copy(Direction::Requests, near, far);
        Ok(())
    }

    fn copy(&self, direction: Direction, mut from: Socket, to: Socket) {
        let (mut buffer, (line, delayed)) = ([0; 8192], mpsc::channel::<(u64, Vec<u8>)>());
        let pass = |bytes: &[u8]| {
            let held = self.held.0.lock().unwrap_or_else(PoisonError::into_inner);
            drop(self.held.1.wait_while(held, |held| *held == Some(direction)));
            if bytes.is_empty() || (&to).write_all(bytes).is_err() {
                let _ = to.shutdown(Shutdown::Both);
            }
        };
        thread::scope(|scope| {
            scope.spawn(|| {
                for (due_ns, bytes) in delayed {
                    thread::sleep(Duration::from_nanos(due_ns.saturating_sub(now_ns())));
                    pass(&bytes);
                }
            });
            loop {
                let count = from.read(&mut buffer).unwrap_or(0);
                match self.delay_ns {
                    0 => pass(&buffer[..count]),
                    _ => _ = line.send((now_ns() + self.delay_ns, buffer[..count].into())),
                }
                if count == 0 {
                    return drop(line);
                }
            }
        });
    }
}
