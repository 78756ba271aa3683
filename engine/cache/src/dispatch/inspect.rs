//! The extra step between parsing and `prepare`, for large requests and while commands are renamed.
//!
//! Both share one comparison of the request's size, so `rename-command` costs nothing while it is not set.

use protocol::{Arg, Request};

use crate::dispatch::Cache;
use crate::session::ClientIndex;

impl Cache {
    /// The size in bytes from which the server must pass a RESP request to `inspect`.
    #[inline]
    pub fn inspected_bytes_min(&self) -> usize {
        self.inspected_bytes_min
    }

    /// Applies `rename-command` to the request in `args[from..]`, and logs it if it is large.
    #[cold]
    pub fn inspect(&mut self, client: ClientIndex, args: &mut Vec<Arg<'_>>, from: usize) {
        // The primary's stream, the AOF and other nodes use original names.
        self.settings.rename_command.restore(args, from, self.clients.get(client).user().is_node());
        self.log_if_large(client, Request::new(&args[from..]));
    }

    pub(super) fn refresh_inspection(&mut self) {
        self.inspected_bytes_min = if self.settings.rename_command.is_empty() { self.large_request_bytes() } else { 0 };
    }
}
