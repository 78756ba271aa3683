//! Owned copies of requests, for commands that are queued by MULTI, held or blocked.
//!
//! Small arguments share one allocation. Large ones keep the buffer that they were received into.

use bytes::Bytes;
use protocol::{Arg, Request};

/// A request with at most this many arguments is lent without an allocation.
const FEW_ARGS: usize = 8;

/// A request that outlives the receive buffer.
#[derive(Debug, Default)]
pub struct OwnedRequest {
    small: Vec<u8>,
    args: Vec<OwnedArg>,
}

#[derive(Debug)]
enum OwnedArg {
    /// The end offset in `small`. The argument starts where the previous small one ended.
    SmallTo(usize),
    Large(Bytes),
}

impl OwnedRequest {
    /// A copy of `request`.
    pub fn new(request: Request<'_>) -> OwnedRequest {
        let small_bytes = |arg: &Arg<'_>| if arg.as_large().is_some() { 0 } else { arg.bytes().len() };
        let mut small = Vec::with_capacity(request.args().iter().map(small_bytes).sum());
        let args = request.args().iter().map(|arg| match arg.as_large() {
            Some(large) => OwnedArg::Large(large.clone()),
            None => {
                small.extend_from_slice(arg.bytes());
                OwnedArg::SmallTo(small.len())
            }
        });
        let args = args.collect();
        OwnedRequest { small, args }
    }

    /// Calls `each` with the request.
    pub fn with<T>(&self, each: impl FnOnce(Request<'_>) -> T) -> T {
        let mut from = 0;
        let args = self.args.iter().map(|arg| match arg {
            OwnedArg::SmallTo(to) => Arg::new(&self.small[std::mem::replace(&mut from, *to)..*to]),
            OwnedArg::Large(large) => Arg::large(large),
        });
        if self.args.len() <= FEW_ARGS {
            let mut few = [Arg::new(b""); FEW_ARGS];
            few.iter_mut().zip(args).for_each(|(place, arg)| *place = arg);
            return each(Request::new(&few[..self.args.len()]));
        }
        let args: Vec<Arg<'_>> = args.collect();
        each(Request::new(&args))
    }

    /// One argument.
    pub fn arg(&self, at: usize) -> &[u8] {
        let end_of = |arg: &OwnedArg| if let OwnedArg::SmallTo(to) = arg { Some(*to) } else { None };
        match &self.args[at] {
            OwnedArg::SmallTo(to) => &self.small[self.args[..at].iter().rev().find_map(end_of).unwrap_or(0)..*to],
            OwnedArg::Large(large) => large,
        }
    }

    /// Bytes held, for accounting.
    pub fn held_bytes(&self) -> usize {
        let large_bytes = |arg: &OwnedArg| match arg {
            OwnedArg::SmallTo(_) => 0,
            OwnedArg::Large(large) => large.len(),
        };
        let large: usize = self.args.iter().map(large_bytes).sum();
        size_of::<OwnedRequest>() + self.small.capacity() + self.args.capacity() * size_of::<OwnedArg>() + large
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owned_request_preserves_its_arguments() {
        let large = Bytes::from(vec![b'x'; 20_000]);
        let args = [Arg::new(b"mset"), Arg::new(b""), Arg::large(&large), Arg::new(b"k"), Arg::new(b"v")];
        let owned = OwnedRequest::new(Request::new(&args));
        owned.with(|request| {
            let (found, expected): (Vec<_>, Vec<_>) =
                request.args().iter().zip(&args).map(|(found, expected)| (found.bytes(), expected.bytes())).unzip();
            assert_eq!(found, expected);
            assert_eq!(request.args()[2].as_large().map(|large| large.as_ptr()), Some(large.as_ptr()), "by reference");
        });
        assert!(args.iter().enumerate().all(|(at, arg)| owned.arg(at) == arg.bytes()));
        assert!(owned.held_bytes() > 20_000);
    }
}
