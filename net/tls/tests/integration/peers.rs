//! Peers with a wrong name, a wrong key, a damaged certificate, or an old ticket.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection};
use testkit::Authority;
use tls::{ClientAuth, Config, Options, Service, Session, Target};

use crate::matrix::Setup;
use crate::sessions::handshake;

/// Returns the server's session, or its error.
fn admit(server: &Config, client: &ClientConfig) -> Result<Session, String> {
    admit_at("", server, client)
}

fn admit_at(host: &str, server: &Config, client: &ClientConfig) -> Result<Session, String> {
    let mut client = ClientConnection::new(Arc::new(client.clone()), Config::server_name(host)).unwrap();
    let mut server = server.accept(Service::Clients).unwrap();
    while server.is_handshaking() {
        let (mut request, mut reply) = (Vec::new(), Vec::new());
        client.write_tls(&mut request).unwrap();
        server.open(&request, &mut Vec::new()).map_err(|failure| failure.to_string())?;
        server.take_output(&mut reply);
        for mut piece in reply.chunks(1024) {
            client.read_tls(&mut piece).unwrap();
            client.process_new_packets().unwrap();
        }
    }
    Ok(server)
}

/// A client with the key of `config`, and with a changed chain.
fn presenting(config: &Config, change: impl FnOnce(&mut Vec<CertificateDer<'static>>)) -> ClientConfig {
    let mut client = ClientConfig::clone(&config.for_outgoing(Target::Server));
    let mut key = CertifiedKey::clone(&client.client_auth_cert_resolver.resolve(&[], &[]).unwrap());
    change(&mut key.cert);
    client.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(key));
    client
}

#[test]
fn expected_names_apply_to_servers_and_nodes_but_not_to_clients() {
    let authority = Authority::default();
    let expected_peer_names = vec!["unused.example".to_owned(), "cache.example".to_owned()];
    let strict = Options { expected_peer_names, is_node: true, ..authority.issue("cache").options() };
    let other = authority.issue("billing").options();
    let refusal = "its certificate has none of the names in tls-expected-peer-name; add one to either";
    assert_eq!(handshake(&strict, Service::Nodes, &strict).err(), None);
    assert_eq!(handshake(&strict, Service::Clients, &other).err(), None);
    assert_eq!(handshake(&strict, Service::Nodes, &other).err(), Some(format!("server: {refusal}")));
    assert_eq!(handshake(&other, Service::Clients, &strict).err(), Some(format!("client: {refusal}")));
    assert_eq!(Config::load(&Options { client: other.server, ..strict }).unwrap_err().setting, "tls-client-cert-file");
}

#[test]
#[ignore = "needs openssl"]
fn expected_names_match_as_in_openssl() {
    let directory = tempfile::tempdir().unwrap();
    let names = "leaf 'subjectAltName=DNS:a.one.test,DNS:*.two.test,DNS:x*.three.test,DNS:*.example,IP:::1'";
    for (commands, matching, other) in [
        (names, "A.one.test .one.test .test b.two.test .two.test ::1", "leaf one.test .a.one.test .ne.test ::2"),
        (names, "", "two.test a.b.two.test xy.three.test a.example"),
        ("leaf subjectAltName=IP:10.0.0.1", "leaf 10.0.0.1", "mid"),
        ("leaf '' -subj /CN=10.0.0.1", "", "10.0.0.1"),
    ] {
        let setup = Setup::make(directory.path(), commands);
        for (list, expected) in [(matching, true), (other, false)] {
            for name in list.split_whitespace() {
                let options = Options { expected_peer_names: vec![name.to_owned()], ..setup.options() };
                let flag = if name.parse::<std::net::IpAddr>().is_ok() { "-verify_ip" } else { "-verify_hostname" };
                let mut openssl = std::process::Command::new("openssl");
                openssl.args(["verify", "-trusted", "cas", "-untrusted", "rest", flag, name, "leaf.crt"]);
                // Redis turns off OpenSSL's wildcards for a part of a label.
                let matches =
                    openssl.current_dir(&setup.0).output().unwrap().status.success() && name != "xy.three.test";
                assert_eq!([handshake(&options, Service::Clients, &options).is_ok(), matches], [expected; 2], "{name}");
            }
        }
    }
}

#[test]
fn a_ticket_does_not_outlive_the_removal_of_its_ca() {
    let (old, new) = (Authority::default(), Authority::default());
    for protocols in ["TLSv1.2", "TLSv1.3"].map(str::to_owned) {
        let files = old.issue("both");
        let options = Options { protocols, session_timeout: testkit::WAIT_TIMEOUT, ..files.options() };
        let before = Config::load(&options).unwrap();
        let mut client = presenting(&before, |_| ());
        client.resumption = Resumption::default();
        assert_eq!([(); 2].map(|()| admit(&before, &client).unwrap().is_resumed()), [false, true]);
        std::fs::write(&files.ca, new.pem()).unwrap();
        assert!(admit(&Config::load(&options).unwrap(), &client).unwrap_err().contains("not signed by a valid CA"));
    }
}

/// Fails if rustls changes the format of a session's state, which `tickets.rs` reads.
#[test]
fn sessions_resume_with_and_without_a_certificate_and_a_server_name() {
    let authority = Authority::default();
    for protocols in ["TLSv1.2", "TLSv1.3"] {
        for (client_auth, host) in
            [ClientAuth::No, ClientAuth::Required].into_iter().flat_map(|it| [(it, ""), (it, "a")])
        {
            let (protocols, session_timeout) = (protocols.to_owned(), testkit::WAIT_TIMEOUT);
            let options = Options { protocols, client_auth, session_timeout, ..authority.issue("both").options() };
            let config = Config::load(&options).unwrap();
            let mut client = presenting(&config, |_| ());
            client.resumption = Resumption::default();
            let resumed = [(); 3].map(|()| admit_at(host, &config, &client).unwrap().is_resumed());
            assert_eq!(resumed, [false, true, true], "{options:?} {host}");
        }
    }
}

#[test]
fn a_certificate_is_useless_without_its_key() {
    let authority = Authority::default();
    let copied = CertificateDer::from_pem_file(authority.issue("other").certificate).unwrap();
    for protocols in ["TLSv1.2", "TLSv1.3"].map(str::to_owned) {
        let config = Config::load(&Options { protocols, ..authority.issue("both").options() }).unwrap();
        let error = admit(&config, &presenting(&config, |chain| chain[0] = copied.clone())).unwrap_err();
        assert!(error.contains("does not belong to the key"), "{error}");
    }
}

#[test]
fn many_issuers_of_one_name_end_the_search() {
    let config = Config::load(&Authority::default().issue("both").options()).unwrap();
    let namesakes = (0..40).map(|_| CertificateDer::from_pem_slice(Authority::default().pem().as_bytes()).unwrap());
    let error = admit(&config, &presenting(&config, |chain| *chain = namesakes.collect())).unwrap_err();
    assert!(error.contains("has too many issuers"), "{error}");
}

#[test]
#[ignore = "needs openssl"]
fn a_changed_byte_invalidates_a_certificate() {
    let directory = tempfile::tempdir().unwrap();
    for (commands, last_bytes) in [
        ("leaf 'subjectAltName=DNS:a,IP:::1 nameConstraints=permitted;dirName:other'", usize::MAX),
        ("leaf '' -md sha512", 1),
        ("key mid P-384; leaf '' -md sha512", 1),
        ("key mid P-521", 1),
        ("key mid rsa:2048; leaf '' $PSS:max", 1),
    ] {
        let setup = Setup::make(directory.path(), commands);
        let config = Config::load(&setup.options()).unwrap();
        let leaf = CertificateDer::from_pem_file(setup.0.join("leaf.crt")).unwrap();
        assert!(admit(&config, &presenting(&config, |_| ())).is_ok());
        for at in (0..leaf.len()).rev().take(last_bytes) {
            let mut changed = leaf.to_vec();
            changed[at] ^= 1 << (at % 8);
            assert!(
                admit(&config, &presenting(&config, |chain| chain[0] = changed.into())).is_err(),
                "{commands} {at}"
            );
        }
    }
}
