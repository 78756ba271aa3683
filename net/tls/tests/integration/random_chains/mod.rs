//! Compares the verdicts on random chains with those of `openssl verify`. `PINION_SEEDS` selects the chains.
//!
//! Pinion differs on purpose in how it finds a path: it tries every path where OpenSSL tries one, and a path may end
//! with a listed certificate that is not a root. So it may accept a chain if OpenSSL accepts one such path on its own.
//! Any other difference must disappear when the chain is made again without the oddities in [`DIFFERENCES`].

mod draft;
mod generator;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use tls::testing::Peer;

use self::draft::{Draft, extension, oid, sequence, value};
use self::generator::{Case, generate};

const ACCEPTED: &str = "Accepted";

/// The deliberate differences: an oddity of the generator, and the verdicts of Pinion that it excuses.
const DIFFERENCES: &[(&str, &[&str])] = &[
    // RFC 5280 includes the last second in the validity period.
    ("ends now", &[ACCEPTED]),
    // Pinion understands these extensions.
    ("critical key identifier", &[ACCEPTED]),
    // Pinion does not read these, and they limit nothing that it grants. A critical proxy extension is refused.
    ("malformed CRL location", &[ACCEPTED]),
    ("proxy", &[ACCEPTED]),
    // The signature identifies the issuer, so a CA can be renewed with a new serial number.
    ("issuer's serial number", &[ACCEPTED]),
    // OpenSSL takes such a certificate for a root, or confuses it with its issuer.
    ("reused name without key identifiers", &[ACCEPTED]),
    // A path may lead through a sent copy of the root that has no key identifier, and on to the listed root.
    ("wrong key identifier", &[ACCEPTED]),
    // If a listed certificate names a listed issuer, that issuer must have signed it. Sent ones are not tried.
    ("CA with a new key", &["UnknownIssuer"]),
    // Pinion finds the host as RFC 3986 defines it, and refuses an address. OpenSSL 3.0 ends it at the first colon.
    ("intricate URI", &[ACCEPTED, "NameConstraint"]),
    // A wildcard also covers a label with an underscore.
    ("underscore", &[ACCEPTED]),
    // A cross-certificate does not lift the limits of a listed root. In OpenSSL, the order in the file decides.
    ("cross-signed root", &["IssuerUsage", "NotAuthority", "PathLength", "NameConstraint", "Extension"]),
    // Constraints apply to every host that a certificate could match. OpenSSL skips these as common names, and lets a
    // wildcard cover an excluded name.
    ("wildcard", &["NameConstraint"]),
    ("irregular host as common name", &["NameConstraint"]),
    // It matches nothing. OpenSSL finds it below the expected name `.test`.
    ("wildcard for a top-level domain", &["UnexpectedName"]),
    // RFC 5280 forbids these. OpenSSL refuses them only where it uses them.
    ("distance", &["Extension"]),
    ("repeated extension", &["Extension"]),
    ("malformed time", &["Malformed"]),
    // These obsolete marks replace neither basic constraints nor the usage for servers.
    ("Netscape CA", &["NotAuthority"]),
    ("server gated cryptography", &["Usage", "IssuerUsage"]),
];

#[test]
#[ignore = "needs openssl"]
fn random_chains_are_judged_as_by_openssl() {
    let (directory, mut counts, mut wrong) = (tempfile::tempdir().unwrap(), BTreeMap::new(), Vec::new());
    for seed in testkit::seeds(200) {
        match compare(directory.path(), seed) {
            Ok(outcome) => *counts.entry(outcome).or_insert(0) += 1,
            Err(difference) => wrong.push(format!("DIFFERENCE in seeds {seed}..{}: {difference}", seed + 1)),
        }
    }
    println!("{counts:#?}");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_name_in_a_universal_string_is_constrained_like_any_other() {
    let name = |tag, text: &[u8]| sequence(&[value(0x31, &sequence(&[oid("2.5.4.3"), value(tag, text)]))]);
    let constraints = sequence(&[value(0xa0, &sequence(&[value(0x82, b"a.test")]))]);
    let root = Draft {
        version: 2,
        serial: value(2, &[1]),
        issuer: name(0x0c, b"root"),
        validity: [b"700101000000Z", b"400101000000Z"].map(|time| value(0x17, time)),
        subject: name(0x0c, b"root"),
        extensions: vec![
            extension("2.5.29.19", true, &sequence(&[vec![1, 1, 0xff]])),
            extension("2.5.29.30", true, &constraints),
        ],
        key: 0,
        signer: 0,
    };
    for (host, expected) in [("b.a.test", Ok(())), ("b.test", Err("NameConstraint".to_owned()))] {
        let subject = name(0x1c, &Vec::from_iter(host.bytes().flat_map(|byte| [0, 0, 0, byte])));
        let leaf = Draft { subject, extensions: Vec::new(), key: 1, ..root.clone() }.sign();
        let (listed, expected_name) = (vec![root.sign()], Some(host.to_owned()));
        assert_eq!(
            Peer { leaf, sent: Vec::new(), listed, is_server: true, expected_name, now_s: 1 }.verify(),
            expected
        );
    }
}

/// Returns the verdict of both, or the deliberate difference. The error describes any other difference.
fn compare(directory: &Path, seed: u64) -> Result<&'static str, String> {
    let mut avoided = Vec::new();
    loop {
        let case = generate(seed, &avoided);
        let (own, other) = (case.peer.verify(), openssl(directory, &case.peer, &[]));
        let is_valid = |path: &Peer| openssl(directory, path, &["-partial_chain"]).is_ok();
        let outcome = match (&own, &other) {
            (Ok(()), Ok(())) => Some("both accept"),
            (Err(_), Err(_)) => Some("both refuse"),
            (Ok(()), Err(_)) => paths(&case, &[&case.peer.leaf]).iter().any(is_valid).then_some("another path"),
            (Err(_), Ok(())) => None,
        };
        if let Some(outcome) = outcome {
            return Ok(avoided.pop().unwrap_or(outcome));
        }
        let mut given = vec![own.clone().err().unwrap_or_else(|| ACCEPTED.to_owned())];
        if own.is_err() {
            // Pinion reports the fault of one path, which may not be the path that OpenSSL has accepted.
            let valid = paths(&case, &[&case.peer.leaf]).into_iter().filter(is_valid);
            given.extend(valid.filter_map(|path| path.verify().err()));
        }
        let excuse = DIFFERENCES.iter().find(|(oddity, verdicts)| {
            case.oddities.contains(oddity) && given.iter().any(|it| verdicts.contains(&it.as_str()))
        });
        avoided.push(excuse.ok_or_else(|| format!("Pinion {given:?}, OpenSSL {other:?}, with {:?}", case.oddities))?.0);
    }
}

/// The paths that begin with `start` and follow the listed certificates as far as they reach. Each is a peer for which
/// only the last certificate is listed.
fn paths(case: &Case, start: &[&Vec<u8>]) -> Vec<Peer> {
    let Case { peer, drafts, .. } = case;
    let (der, last) = drafts.iter().find(|(der, _)| Some(&der) == start.last()).unwrap();
    let is_listed = peer.listed.contains(der);
    let issuers = drafts.iter().filter(|(der, it)| {
        let is_available = peer.listed.contains(der) || !is_listed && peer.sent.contains(der);
        is_available && it.key == last.signer && !start.contains(&der)
    });
    let issuers = Vec::from_iter(issuers.map(|(der, _)| der));
    // With these oddities, a certificate may not name the one whose key has signed it.
    let may_be_cut = case.oddities.iter().any(|it| ["wrong issuer", "wrong key identifier"].contains(it));
    let mut found = Vec::from_iter(issuers.iter().flat_map(|issuer| paths(case, &[start, &[issuer]].concat())));
    if is_listed && (issuers.is_empty() || last.signer == last.key || may_be_cut) {
        let sent = start[..start.len() - 1].iter().skip(1).copied().cloned().collect();
        found.push(Peer { sent, listed: vec![der.clone()], ..peer.clone() });
    }
    found
}

/// The verdict of `openssl verify`, with the first error.
fn openssl(directory: &Path, peer: &Peer, flags: &[&str]) -> Result<(), String> {
    let pem = |der: &Vec<u8>| {
        let lines = Vec::from_iter(der.chunks(48).map(|line| BASE64_STANDARD.encode(line))).join("\n");
        format!("-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----\n")
    };
    for (name, list) in [("leaf", std::slice::from_ref(&peer.leaf)), ("sent", &peer.sent), ("listed", &peer.listed)] {
        fs::write(directory.join(name), String::from_iter(list.iter().map(pem))).unwrap();
    }
    let mut command = Command::new("openssl");
    command.args("verify -auth_level 2 -no-CApath -no-CAstore -CAfile listed".split(' ')).args(flags);
    command.args(["-attime", &peer.now_s.to_string()]);
    command.args(["-purpose", if peer.is_server { "sslserver" } else { "sslclient" }]);
    if !peer.sent.is_empty() {
        command.args(["-untrusted", "sent"]);
    }
    if let Some(name) = &peer.expected_name {
        command.args([if name.parse::<std::net::IpAddr>().is_ok() { "-verify_ip" } else { "-verify_hostname" }, name]);
    }
    let output = command.arg("leaf").current_dir(directory).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    let error = errors.lines().find_map(|line| line.split_once("lookup: ")).map_or(&errors[..], |(_, error)| error);
    if output.status.success() { Ok(()) } else { Err(error.lines().next().unwrap_or_default().to_owned()) }
}
