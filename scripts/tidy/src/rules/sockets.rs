//! Keeps outgoing connections in `net/client`, so that timeouts, login and TLS are implemented once.

use crate::{Finding, Tree};

/// The files and directories that may name `TcpStream`.
const ALLOWED: &[&str] = &[
    // The connection layer, and the rings below it.
    "net/",
    "engine/reactor/src/serve/glommio/",
    // The async client, HTTP, gRPC, PostgreSQL and edges, which run on tokio.
    "clients/rust/src/connection.rs",
    "engine/origin/src/home/connection.rs",
    "engine/origin/src/postgres/connect.rs",
    "engine/server/src/admin/http/mod.rs",
    "engine/consensus/",
    "engine/environment/src/streams.rs",
    // Tests that control every byte and socket option.
    "system-tests/harness/src/proxy/link.rs",
    "testkit/src/servers/connection.rs",
    "testkit/src/servers/fault_proxy.rs",
    "testkit/src/servers/minio.rs",
];

/// Finds other files that name `TcpStream`.
pub fn tcp_streams(tree: &Tree) -> Vec<Finding> {
    let files = tree.rust.iter().filter(|file| !ALLOWED.iter().any(|allowed| file.path.starts_with(allowed)));
    let finding = |file: &crate::RustFile| {
        let token = file.tokens.iter().find(|token| token.text == "TcpStream")?;
        Some(Finding::new(&file.path, token.line, "use `client::Stream` or `client::Connection`, not `TcpStream`"))
    };
    files.filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::apply_rule;

    #[test]
    fn a_tcp_stream_outside_the_connection_layer_is_found() {
        let text = "use std::net::TcpStream;";
        assert_eq!(apply_rule(tcp_streams, "engine/server/src/cluster/a.rs", text).len(), 1);
        assert_eq!(apply_rule(tcp_streams, "net/client/src/a.rs", text).len(), 0);
    }
}
