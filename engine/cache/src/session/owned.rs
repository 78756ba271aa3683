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
    args: Box<[OwnedArg]>,
    /// The size of the large arguments.
    large_bytes: usize,
}

/// The arguments of an `OwnedRequest`, in the form that a `Request` refers to.
#[derive(Debug)]
pub struct LentRequest<'a> {
    count: usize,
    few: [Arg<'a>; FEW_ARGS],
    many: Vec<Arg<'a>>,
}

impl LentRequest<'_> {
    /// The request.
    #[inline]
    pub fn get(&self) -> Request<'_> {
        Request::new(self.few.get(..self.count).unwrap_or(&self.many))
    }
}

#[derive(Debug)]
enum OwnedArg {
    /// The end offset in `small`. The argument starts where the previous small one ended.
    SmallTo(usize),
    Large(Bytes),
}

/// What the allocator takes for `bytes`. It has four sizes for each power of two.
fn allocated_bytes(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).clamp(16, 4096))
}

impl OwnedRequest {
    /// A copy of `request`.
    pub fn new(request: Request<'_>) -> OwnedRequest {
        let small_bytes = |arg: &Arg<'_>| if arg.as_large().is_some() { 0 } else { arg.bytes().len() };
        let mut small = Vec::with_capacity(request.args().iter().map(small_bytes).sum());
        let mut large_bytes = 0;
        let args = request.args().iter().map(|arg| match arg.as_large() {
            Some(large) => {
                large_bytes += large.len();
                OwnedArg::Large(large.clone())
            }
            None => {
                small.extend_from_slice(arg.bytes());
                OwnedArg::SmallTo(small.len())
            }
        });
        let args = args.collect();
        OwnedRequest { small, args, large_bytes }
    }

    /// Calls `each` with the request.
    pub fn with<T>(&self, each: impl FnOnce(Request<'_>) -> T) -> T {
        each(self.lend().get())
    }

    /// Lists the arguments, for several uses of the request.
    #[inline]
    pub fn lend(&self) -> LentRequest<'_> {
        let mut from = 0;
        let args = self.args.iter().map(|arg| match arg {
            OwnedArg::SmallTo(to) => Arg::new(&self.small[std::mem::replace(&mut from, *to)..*to]),
            OwnedArg::Large(large) => Arg::large(large),
        });
        let mut lent = LentRequest { count: args.len(), few: [Arg::new(b""); FEW_ARGS], many: Vec::new() };
        if lent.count <= FEW_ARGS {
            lent.few.iter_mut().zip(args).for_each(|(place, arg)| *place = arg);
        } else {
            lent.many = args.collect();
        }
        lent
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
        // The list that has the request may be half empty.
        2 * size_of::<OwnedRequest>()
            + allocated_bytes(self.small.capacity())
            + allocated_bytes(size_of_val(&*self.args))
            + self.large_bytes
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
