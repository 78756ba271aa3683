//! Handshakes and records, with both sides in memory.

use std::io::IoSlice;

use testkit::Authority;
use tls::{ClientAuth, Config, NameField, Options, Service, Session, Target};

/// Runs a handshake. Returns the server's and the client's session, or the first error with the side that found it.
pub fn handshake(server: &Options, service: Service, client: &Options) -> Result<[Session; 2], String> {
    let [server, client] = [server, client].map(|options| Config::load(options).unwrap());
    let (mut server, mut client) = (server.accept(service).unwrap(), client.connect(Target::Server, "").unwrap());
    while server.is_handshaking() || client.is_handshaking() {
        deliver(&mut client, &mut server).map_err(|failure| format!("server: {failure}"))?;
        deliver(&mut server, &mut client).map_err(|failure| format!("client: {failure}"))?;
    }
    Ok([server, client])
}

fn deliver(from: &mut Session, to: &mut Session) -> Result<(), tls::Failure> {
    let mut records = Vec::new();
    from.take_output(&mut records);
    to.open(&records, &mut Vec::new())
}

#[test]
fn a_peer_needs_a_certificate_from_the_ca() {
    let (own, foreign) = (Authority::default(), Authority::default());
    let (server, known) = (own.issue("server").options(), own.issue("client").options());
    let anonymous = Options { server: None, ..known.clone() };
    let stranger = Options { ca_file: known.ca_file.clone(), ..foreign.issue("client").options() };
    let unsigned = "its certificate is not signed by a valid CA of tls-ca-cert-file";
    let (missing, rejected) =
        (Some("server: it presented no certificate".to_owned()), Some(format!("server: {unsigned}")));
    for (client_auth, service, expected) in [
        (ClientAuth::Required, Service::Clients, [None, missing.clone(), rejected.clone()]),
        (ClientAuth::Optional, Service::Clients, [None, None, rejected.clone()]),
        (ClientAuth::No, Service::Clients, [None, None, None]),
        (ClientAuth::Required, Service::Http, [None, None, None]),
        (ClientAuth::No, Service::Nodes, [None, missing, rejected]),
    ] {
        for protocols in ["TLSv1.2", "TLSv1.3"] {
            let server = Options { client_auth, protocols: protocols.to_owned(), ..server.clone() };
            let errors = [&known, &anonymous, &stranger].map(|client| handshake(&server, service, client).err());
            assert_eq!(errors, expected, "{client_auth:?} {service:?} {protocols}");
        }
    }
    for distrustful in [foreign.issue("other").options(), Options::default()] {
        assert_eq!(handshake(&server, Service::Http, &distrustful).err(), Some(format!("client: {unsigned}")));
    }
}

#[test]
fn a_session_knows_the_names_of_its_peer() {
    let authority = Authority::default();
    let (server, client) = (authority.issue("server").options(), authority.issue("app").options());
    let [session, _] = handshake(&server, Service::Clients, &client).unwrap();
    let names = [NameField::CommonName, NameField::Dns, NameField::Uri].map(|field| session.peer_names(field).unwrap());
    assert_eq!(names, [["app"], ["app.example"], ["spiffe://test/app"]]);
    let [session, _] = handshake(&server, Service::Http, &client).unwrap();
    assert_eq!(session.peer_names(NameField::CommonName), None);
}

#[test]
fn records_can_arrive_in_any_pieces_but_not_changed() {
    let authority = Authority::default();
    let options = authority.issue("both").options();
    let message: Vec<u8> = (0..100_000_u32).map(|at| (at % 251) as u8).collect();
    for piece_bytes in [1, 4095, 16_406, usize::MAX] {
        let [mut server, mut client] = handshake(&options, Service::Clients, &options).unwrap();
        let (mut records, mut received) = (Vec::new(), Vec::new());
        client.seal(&[&message[..7], &message[7..]].map(IoSlice::new), &mut records);
        client.close(&mut records);
        records.extend_from_slice(b"ignored after the end");
        records.chunks(piece_bytes).for_each(|piece| server.open(piece, &mut received).unwrap());
        assert!(received == message && server.has_peer_closed(), "{piece_bytes}");
    }
    let [mut server, mut client] = handshake(&options, Service::Clients, &options).unwrap();
    let (mut records, mut received) = (Vec::new(), Vec::new());
    client.seal(&[IoSlice::new(b"SET k 1")], &mut records);
    server.open(&records[..10], &mut received).unwrap();
    assert_eq!(server.incomplete_bytes(), 10);
    records[11] ^= 1;
    assert!(server.open(&records[10..], &mut received).is_err() && received.is_empty());
}
