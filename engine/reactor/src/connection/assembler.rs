//! Collects a connection's incomplete request, in either protocol.
//!
//! This type offers only what receiving and memory accounting need. `reactor::clients::protocols` feeds it input and
//! executes the completed request.

use bytes::BytesMut;
use protocol::{Protocol, memcache, resp};

/// The request assembler of one connection.
#[derive(Debug)]
pub enum Assembler {
    /// For a RESP connection.
    Resp(resp::Assembler),
    /// For a memcached connection.
    Memcache(memcache::Assembler),
}

/// Evaluates an expression on the inner assembler.
macro_rules! on_either {
    ($self:expr, $assembler:ident => $run:expr) => {
        match $self {
            Assembler::Resp($assembler) => $run,
            Assembler::Memcache($assembler) => $run,
        }
    };
}

impl Assembler {
    /// Creates an idle assembler. Does not allocate.
    pub fn new(protocol: Protocol) -> Assembler {
        match protocol {
            Protocol::Resp => Assembler::Resp(resp::Assembler::new()),
            Protocol::Memcache => Assembler::Memcache(memcache::Assembler::new()),
        }
    }

    /// The protocol of the connection.
    #[inline]
    pub fn protocol(&self) -> Protocol {
        match self {
            Assembler::Resp(_) => Protocol::Resp,
            Assembler::Memcache(_) => Protocol::Memcache,
        }
    }

    /// True if it holds no part of a request.
    #[inline]
    pub fn is_idle(&self) -> bool {
        on_either!(self, assembler => assembler.is_idle())
    }

    /// The bytes missing from the large value that is arriving, if any.
    #[inline]
    pub fn filling(&self) -> Option<usize> {
        on_either!(self, assembler => assembler.filling())
    }

    /// The bytes missing from the large value that is arriving, or zero if there is none. Unlike `filling`, this also
    /// works while the value's buffer is lent to a receive.
    pub fn promised(&self) -> usize {
        on_either!(self, assembler => assembler.promised())
    }

    /// Lends the large value's buffer for a direct receive.
    pub fn take_filling(&mut self) -> BytesMut {
        on_either!(self, assembler => assembler.take_filling())
    }

    /// Takes the buffer back after the receive. Returns a byte that must be served as input, to end the request.
    pub fn put_filling(&mut self, filling: BytesMut) -> Option<u8> {
        match self {
            Assembler::Resp(assembler) => assembler.put_filling(filling),
            Assembler::Memcache(assembler) => return assembler.put_filling(filling),
        }
        None
    }

    /// Bytes allocated for the request.
    pub fn held_bytes(&self) -> usize {
        on_either!(self, assembler => assembler.held_bytes())
    }
}
