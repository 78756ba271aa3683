//! A TCP proxy for one-way partitions.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use crate::RawConnection;

/// A TCP proxy that can hold back all requests, or all replies.
pub struct Gate {
    /// Where it listens.
    pub port: u16,
    closed: Arc<(Mutex<[bool; 2]>, Condvar)>,
}

impl Gate {
    /// Starts a proxy to this port.
    pub fn before(target: u16) -> Gate {
        let listener = TcpListener::bind("127.0.0.1:0").expect("the proxy works");
        let gate = Gate { port: listener.local_addr().expect("the proxy works").port(), closed: Arc::default() };
        let closed = gate.closed.clone();
        let copy = move |direction: usize, mut from: RawConnection, mut to: RawConnection| {
            let mut buffer = [0; 4096];
            while let Ok(count @ 1..) = from.read(&mut buffer) {
                drop(closed.1.wait_while(closed.0.lock().expect("the proxy works"), |closed| closed[direction]));
                let _ = to.write_all(&buffer[..count]);
            }
            let _ = to.shutdown(Shutdown::Both);
        };
        thread::spawn(move || {
            loop {
                let (near, far) = (RawConnection::accept(&listener), RawConnection::open(target));
                for (direction, from, to) in [(0, near.duplicate(), far.duplicate()), (1, far, near)] {
                    let copy = copy.clone();
                    thread::spawn(move || copy(direction, from, to));
                }
            }
        });
        gate
    }

    /// Sets which directions are held back.
    pub fn hold(&self, requests_and_replies: [bool; 2]) {
        *self.closed.0.lock().expect("the proxy works") = requests_and_replies;
        self.closed.1.notify_all();
    }
}
