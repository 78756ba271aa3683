//! Clients whose server name (SNI) is not a host name.

use std::io::{IoSlice, Read, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};

use testkit::{Authority, TlsFiles, WAIT_TIMEOUT, wait_until};
use tls::{Config, NameField, Options, Service, Session, Target};

/// Serves `openssl s_client`, and reads its input in pieces. Returns the session once the client has its reply.
fn serve(config: &Config, files: &TlsFiles, flags: &[&str], piece_bytes: usize) -> Result<Session, String> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let mut command = Command::new("openssl");
    command.args(["s_client", "-quiet", "-connect", &listener.local_addr().unwrap().to_string()]).args(flags);
    command.arg("-cert").arg(&files.certificate).arg("-key").arg(&files.key).current_dir(files.key.parent().unwrap());
    let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    client.stdin.take().unwrap().write_all(b"PING").unwrap();
    let mut socket = None;
    wait_until("openssl connects", || listener.accept().map(|(accepted, _)| socket = Some(accepted)).is_ok());
    let (mut socket, mut session) = (socket.unwrap(), config.accept(Service::Clients).unwrap());
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let (mut input, mut request, mut result) = (vec![0; piece_bytes], Vec::new(), Ok(()));
    while result.is_ok() && request != b"PING" {
        let (count, mut output) = (socket.read(&mut input).unwrap(), Vec::new());
        assert!(count > 0, "{flags:?}");
        result = session.open(&input[..count], &mut request).map_err(|failure| failure.to_string());
        session.take_output(&mut output);
        if request == b"PING" {
            session.seal(&[IoSlice::new(b"+PONG")], &mut output);
            session.close(&mut output);
        }
        socket.write_all(&output).unwrap();
    }
    assert_eq!(client.wait_with_output().unwrap().stdout == b"+PONG", result.is_ok(), "{flags:?}");
    result.map(|()| session)
}

fn server(authority: &Authority) -> Config {
    Config::load(&Options { session_timeout: WAIT_TIMEOUT, ..authority.issue("server").options() }).unwrap()
}

#[test]
#[ignore = "needs openssl"]
fn any_server_name_is_served() {
    let authority = Authority::default();
    let (config, files, long) = (server(&authority), authority.issue("app"), "x".repeat(255));
    let names =
        "10.0.0.1 ::1 [::1] a_b cache. cache:6379 10.0.0.1:6379 -a a- a..b . *.a a.1 fe80::1%lo caf\u{e9} /tmp/s";
    for name in names.split(' ').chain([&long[..], "a b"]) {
        for version in ["-tls1_2", "-tls1_3"] {
            assert_eq!(serve(&config, &files, &[version, "-servername", name], 4096).err(), None, "{name} {version}");
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn such_a_client_is_verified_and_resumes_in_every_kind_of_handshake() {
    let (authority, foreign) = (Authority::default(), Authority::default());
    let (config, known, stranger) = (server(&authority), authority.issue("app"), foreign.issue("app"));
    for (kind, piece_bytes) in [
        ("-tls1_2", 1),
        ("-tls1_2 -cipher ECDHE-ECDSA-AES256-GCM-SHA384 -max_send_frag 512", 4096),
        ("-tls1_3 -ciphersuites TLS_AES_256_GCM_SHA384", 4096),
        // The server asks for another key share.
        ("-tls1_3 -groups P-384:X25519", 4096),
        ("-tls1_3 -groups P-384:X25519 -max_send_frag 512", 7),
    ] {
        let connect = |files, session_flag| {
            let line = format!("{kind} -servername cache:6379 {session_flag} session");
            serve(&config, files, &Vec::from_iter(line.split(' ')), piece_bytes)
        };
        for (session_flag, is_resumed) in [("-sess_out", false), ("-sess_in", true)] {
            let session = connect(&known, session_flag).unwrap();
            assert_eq!(session.is_resumed(), is_resumed, "{kind}");
            assert_eq!(session.peer_names(NameField::CommonName).unwrap(), ["app"], "{kind}");
        }
        assert!(connect(&stranger, "-sess_out").unwrap_err().contains("not signed by a valid CA"), "{kind}");
    }
}

#[test]
fn a_server_name_that_was_changed_on_the_way_is_answered_and_then_noticed() {
    // The last change leaves an empty name, followed by an extension that means nothing.
    let sent = b"\0\x09\0\x07\0\0\x04host";
    for changed in [b"\0\x09\0\x07\0\0\x04ho:t", b"\0\x05\0\x03\0\0\0\xff\xee\0\0"] {
        for protocols in ["TLSv1.2", "TLSv1.3"].map(str::to_owned) {
            let config = Config::load(&Options { protocols, ..Authority::default().issue("both").options() }).unwrap();
            let (mut client, mut server) =
                (config.connect(Target::Server, "host").unwrap(), config.accept(Service::Clients).unwrap());
            let [mut hello, mut reply, mut rest, mut plaintext] = Default::default();
            client.take_output(&mut hello);
            let at = hello.windows(sent.len()).position(|it| it == sent).unwrap();
            hello[at..at + sent.len()].copy_from_slice(changed);
            server.open(&hello, &mut plaintext).unwrap();
            server.take_output(&mut reply);
            _ = client.open(&reply, &mut plaintext);
            client.take_output(&mut rest);
            assert!(server.open(&rest, &mut plaintext).is_err());
        }
    }
}

#[test]
fn a_damaged_hello_with_such_a_name_causes_no_panic() {
    let (config, mut hello) = (server(&Authority::default()), Vec::new());
    config.connect(Target::Server, "host").unwrap().take_output(&mut hello);
    let at = hello.windows(4).position(|it| it == b"host").unwrap();
    hello[at] = b':';
    for (at, byte) in (0..hello.len()).flat_map(|at| [0, 1, 0xff].map(|byte| (at, byte))) {
        let (mut changed, mut server) = (hello.repeat(2), config.accept(Service::Clients).unwrap());
        changed[at] = byte;
        _ = changed.chunks(at + 1).try_for_each(|piece| server.open(piece, &mut Vec::new()));
        assert!(server.is_handshaking());
    }
}
