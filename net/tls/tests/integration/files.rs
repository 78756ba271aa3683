//! Certificate and key files as tools write them, and the errors for those that cannot work.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use testkit::{Authority, wait_until};
use tls::{Config, KeyPairFiles, Options, Service};

use crate::matrix::Setup;
use crate::sessions::handshake;

fn openssl(directory: &Path, line: &str) {
    let output = Command::new("openssl").args(line.split(' ')).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}

fn options_in(directory: &Path, names: [&str; 3]) -> Options {
    let [certificate, key, ca] = names.map(|name| directory.join(name));
    Options {
        server: Some(KeyPairFiles { certificate, key, passphrase: None }),
        ca_file: Some(ca),
        ..Options::default()
    }
}

#[test]
fn unusable_files_are_rejected_with_their_setting() {
    let (own, foreign) = (Authority::default(), Authority::default());
    let files = own.issue("node");
    let check = |damage: &dyn Fn(), setting: &str, problem: &str| {
        let options = Options { is_node: true, ..own.issue("node").options() };
        assert!(Config::load(&options).is_ok());
        damage();
        let error = Config::load(&options).unwrap_err();
        let is_clear = error.message.starts_with(setting) && error.message.contains(problem);
        assert!(is_clear && error.setting == setting && !error.message.contains('\n'), "{error}");
    };
    let put = |path: &Path, text: &str| fs::write(path, text).unwrap();
    for (setting, path, empty) in [
        ("tls-cert-file", &files.certificate, "has no certificate in it"),
        ("tls-key-file", &files.key, "has no private key in it"),
        ("tls-ca-cert-file", &files.ca, "has no certificate in it"),
    ] {
        check(&|| fs::remove_file(path).unwrap(), setting, "cannot be read: No such file");
        check(&|| put(path, ""), setting, empty);
        check(&|| put(path, &fs::read_to_string(path).unwrap()[..100]), setting, empty);
        check(&|| put(path, &"x".repeat(5 << 20)), setting, "larger than 4 MiB");
    }
    check(&|| _ = fs::copy(own.issue("other").key, &files.key), "tls-key-file", "is not the key of tls-cert-file");
    check(&|| _ = own.issue_until("node", 2001), "tls-cert-file", "has expired");
    let expired = fs::read_to_string(own.issue_until("old", 2001).certificate).unwrap();
    check(&|| put(&files.ca, &expired), "tls-ca-cert-file", "has expired");
    let (protocols, ciphers) = ("TLSv1.2".to_owned(), "ECDHE-RSA-AES128-GCM-SHA256".to_owned());
    let without_cipher = Config::load(&Options { protocols, ciphers, ..own.issue("node").options() });
    assert_eq!(without_cipher.unwrap_err().setting, "tls-ciphers");
    check(&|| put(&files.ca, &foreign.pem()), "tls-cert-file", "is not signed by a valid CA of tls-ca-cert-file");
}

#[test]
fn one_file_from_windows_can_hold_everything_and_a_directory_can_hold_the_ca() {
    let (authority, directory) = (Authority::default(), tempfile::tempdir().unwrap());
    let (files, combined) = (authority.issue("server"), directory.path().join("combined.pem"));
    let [certificate, key] = [&files.certificate, &files.key].map(|path| fs::read_to_string(path).unwrap());
    fs::write(
        &combined,
        format!("\u{feff}{certificate}Bag Attributes\n{key}{}", authority.pem()).replace('\n', "\r\n"),
    )
    .unwrap();
    fs::write(directory.path().join("README"), "no certificate").unwrap();
    let server = Options {
        server: Some(KeyPairFiles { certificate: combined.clone(), key: combined, passphrase: None }),
        ca_directory: Some(directory.path().to_owned()),
        ..Options::default()
    };
    assert_eq!(handshake(&server, Service::Clients, &authority.issue("client").options()).err(), None);
}

#[test]
#[ignore = "needs openssl"]
fn certificates_that_openssl_makes_by_default_work() {
    let directory = tempfile::tempdir().unwrap();
    let openssl = |line: &str| openssl(directory.path(), line);
    let options = |certificate: &str, key: &str, ca: &str, protocols: &str| Options {
        protocols: protocols.to_owned(),
        ..options_in(directory.path(), [certificate, key, ca])
    };
    // The forger's CA has the name of the real one.
    for name in ["ca", "forger"] {
        openssl(&format!("req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout {name}.key -out {name}.crt"));
    }
    for (make_key, protocols) in [
        ("genrsa -traditional -out key 2048", "TLSv1.2"),
        ("genrsa -out key 2048", "TLSv1.3"),
        ("ecparam -genkey -name prime256v1 -out key", "TLSv1.2"),
        ("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384 -outform DER -out key", "TLSv1.3"),
        ("genpkey -algorithm ed25519 -out key", "TLSv1.3"),
    ] {
        openssl(make_key);
        // Before OpenSSL 3.2, these certificates have version 1.
        openssl("req -new -key key -subj /CN=redis -out csr");
        openssl("x509 -req -in csr -CA ca.crt -CAkey ca.key -set_serial 1 -out signed");
        openssl("x509 -req -in csr -CA forger.crt -CAkey forger.key -set_serial 1 -out forged");
        // This one is marked as a CA.
        openssl("req -x509 -key key -subj /CN=redis -outform DER -out own");
        let signed = options("signed", "key", "ca.crt", protocols);
        for both in [&signed, &options("own", "key", "own", protocols)] {
            assert_eq!(handshake(both, Service::Clients, both).err(), None, "{make_key}");
        }
        for other in ["forged", "own"].map(|certificate| options(certificate, "key", "ca.crt", protocols)) {
            for (server, client, side) in [(&signed, &other, "server"), (&other, &signed, "client")] {
                let error = handshake(server, Service::Clients, client).err().unwrap_or_default();
                assert!(error.starts_with(&format!("{side}: its certificate")), "{make_key}: {error}");
            }
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn only_a_ca_that_has_not_expired_vouches_for_others() {
    let directory = tempfile::tempdir().unwrap();
    let (path, key) = (directory.path(), "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes");
    let create = |name: &str, is_ca: &str, signing: &str| {
        fs::write(path.join("extensions"), format!("basicConstraints=critical,CA:{is_ca}")).unwrap();
        openssl(path, &format!("req -new {key} -subj /CN={name} -keyout {name}.key -out {name}.csr"));
        openssl(path, &format!("x509 -req -in {name}.csr -extfile extensions -out {name}.crt {signing}"));
        fs::read_to_string(path.join(format!("{name}.crt"))).unwrap()
    };
    let listed = [
        create("pinned", "FALSE", "-signkey pinned.key"),
        create("valid", "TRUE", "-signkey valid.key"),
        // It is valid until the end of the second in which it is made.
        create("ending", "TRUE", "-signkey ending.key -days 0"),
    ];
    fs::write(path.join("listed"), listed.concat()).unwrap();
    let verifier = options_in(path, ["valid.crt", "valid.key", "listed"]);
    let now_s = || UNIX_EPOCH.elapsed().unwrap().as_secs();
    let made_s = now_s();
    wait_until("a CA has expired", || now_s() > made_s);
    for (issuer, is_accepted) in [("valid", true), ("pinned", false), ("ending", false)] {
        let signing = format!("-CA {issuer}.crt -CAkey {issuer}.key -set_serial 1");
        create("peer", "FALSE", &signing);
        openssl(path, &format!("x509 -req -in peer.csr -out plain.crt {signing}"));
        for peer in ["peer.crt", "plain.crt"].map(|name| options_in(path, [name, "peer.key", "listed"])) {
            // A peer that knew its issuer to be no CA would not start.
            let peer = Options { ca_file: Some(path.join("valid.crt")), ..peer };
            assert_eq!(handshake(&verifier, Service::Clients, &peer).is_ok(), is_accepted, "{issuer}");
            assert_eq!(handshake(&peer, Service::Clients, &verifier).is_ok(), is_accepted, "{issuer}");
        }
    }
    let alone = options_in(path, ["pinned.crt", "pinned.key", "pinned.crt"]);
    assert_eq!(handshake(&alone, Service::Clients, &alone).err(), None);
}

#[test]
fn a_file_that_ends_within_a_section_is_rejected() {
    let (authority, directory) = (Authority::default(), tempfile::tempdir().unwrap());
    let (files, in_directory) = (authority.issue("server"), directory.path().join("second.pem"));
    let options = Options { ca_directory: Some(directory.path().to_owned()), ..files.options() };
    fs::write(directory.path().join("first.pem"), authority.pem()).unwrap();
    let [certificate, key, ca] = [&files.certificate, &files.key, &files.ca].map(|it| fs::read_to_string(it).unwrap());
    for (path, complete, last) in [
        (&files.certificate, &certificate[..], &ca),
        (&files.ca, &ca, &ca),
        (&files.key, "", &key),
        (&in_directory, "", &ca),
    ] {
        for length in 1..=last.len() {
            fs::write(path, [complete, &last[..length]].concat()).unwrap();
            assert_eq!(Config::load(&options).is_ok(), length >= last.trim_end().len(), "{path:?} {length}");
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn errors_name_the_cause_and_never_the_passphrase() {
    let directory = tempfile::tempdir().unwrap();
    for (commands, passphrase, problem) in [
        ("convert pkey -aes256", None, "needs a passphrase"),
        ("convert ec -aes256", None, "needs a passphrase"),
        ("convert pkey -aes256", Some("mistyped"), "correct tls-key-file-pass"),
        ("key leaf rsa:2560", None, "use RSA with 2048, 3072 or 4096 bits"),
        ("mid '' $PAST", None, "depends on a CA that has expired"),
        ("key mid ed448; mid; lists root mid", None, "\"mid\", which depends on an unsupported key"),
    ] {
        let mut options = Setup::make(directory.path(), commands).options();
        options.server.as_mut().unwrap().passphrase = passphrase.map(str::to_owned);
        let error = Config::load(&options).unwrap_err();
        assert!(error.message.contains(problem) && !format!("{error} {options:?}").contains("mistyped"), "{error}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn the_expiry_and_the_lifetime_are_those_of_the_needed_certificate_that_ends_first() {
    let directory = tempfile::tempdir().unwrap();
    let short = "-startdate 19700102000000Z -enddate 21000101000000Z";
    let long = "-startdate 19700103000000Z -enddate 21000202000000Z";
    let three = format!("mid '' {short}; issue low mid \"$CA\" {long}; issue leaf low '' {long}");
    for commands in [
        format!("mid '' {short}; leaf '' {long}"),
        format!("{three}; sends leaf mid low"),
        format!("{three}; sends leaf; lists root mid low"),
        format!(
            "mid '' {long}; leaf '' {short}; issue old old \"$CA\"; issue root old \"$CA\"; sends leaf mid root; root"
        ),
    ] {
        let config = Config::load(&Setup::make(directory.path(), &commands).options()).unwrap();
        let (expiries, lifetimes) = (config.expiries, config.lifetimes());
        assert_eq!([expiries.server_s, expiries.client_s], [Some(4_102_444_800); 2], "{commands}");
        assert_eq!([lifetimes.server_s, lifetimes.client_s], [Some(4_102_444_800 - 86_400); 2], "{commands}");
        assert_eq!(lifetimes.ca_s.map(|seconds| seconds / 86_400), Some(30));
    }
}
