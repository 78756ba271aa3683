//! The fault proxy in front of one port.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;

use harness::proxy::{Fault, Links, Proxy};

/// A TCP proxy with a single route, stopped on drop. Dereferences to the proxy for its other faults.
pub struct Gate {
    /// Where it listens.
    pub port: u16,
    proxy: Proxy,
}

impl Gate {
    /// Starts a proxy to this port.
    pub fn before(target: u16) -> Gate {
        let proxy = Proxy::start().unwrap();
        Gate { port: proxy.forward(loopback(target)).unwrap().port(), proxy }
    }

    /// Sets which directions are held back.
    pub fn hold(&self, requests_and_replies: [bool; 2]) {
        match requests_and_replies {
            [false, false] => self.repair(),
            [true, false] => self.inject(Links::All, Fault::HoldRequests),
            [false, true] => self.inject(Links::All, Fault::HoldReplies),
            [true, true] => self.inject(Links::All, Fault::Cut),
        }
    }

    /// Holds back both directions of the connections whose first request contains `text`.
    pub fn hold_greeting(&self, text: &'static str) {
        self.inject(Links::Greeting(text), Fault::Cut);
    }

    /// Sends later connections to another port.
    pub fn lead_to(&self, target: u16) {
        self.retarget(loopback(self.port), loopback(target));
    }
}

impl Deref for Gate {
    type Target = Proxy;

    fn deref(&self) -> &Proxy {
        &self.proxy
    }
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}
