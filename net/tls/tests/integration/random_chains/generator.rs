//! Makes a hierarchy of certificates from a seed. Most choices are the usual ones, so that one oddity often decides.
//!
//! Invariant: avoiding an oddity changes no other choice, because the same random numbers are drawn.

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tls::testing::Peer;

use super::draft::{Draft, ED25519_COUNT, bits, extension, oid, sequence, value};

/// The start of 2030.
const NOW_S: u64 = 1_893_456_000;
/// It signs nothing.
const SPARE_KEY: u8 = ED25519_COUNT - 1;

const HOSTS: &[&str] = &[
    "a.test",
    "b.a.test",
    "B.A.Test",
    "c.b.a.test",
    "*.a.test",
    "*.b.a.test",
    "bba.test",
    "b.test",
    "test",
    "*.test",
    "x_y.a.test",
    "a.test.",
    "-.a.test",
    "b..a.test",
    "",
];
const DOMAINS: &[&str] = &["a.test", "a.test", ".a.test", "b.a.test", "A.TEST", "b.test", "test", ".test", ""];
const EXPECTED_NAMES: &[&str] =
    &["a.test", "b.a.test", "x_y.a.test", "c.b.a.test", ".a.test", ".test", "b.test", "10.0.0.1", "::1"];
const MAILBOXES: &[&str] = &["u@a.test", "U@a.test", "u@A.test", "u@b.a.test", "u@b.test", "a.test"];
const URIS: &[&str] =
    &["spiffe://a.test/app", "spiffe://b.a.test", "https://a.test:1/", "https://b.test/", "urn:a.test"];
const INTRICATE_URIS: &[&str] = &["https://u@a.test/", "spiffe://a.test/ns:app", "https://a.test?q", "https://[::1]/"];
const ADDRESSES: &[&[u8]] = &[&[10, 0, 0, 1], &[11, 0, 0, 1], &1_u128.to_be_bytes(), &[10, 0, 0]];
const NETWORKS: &[&[u8]] = &[&[10, 0, 0, 0, 255, 0, 0, 0], &[0; 8], &[0; 32], &[10, 0, 0, 1, 255, 0, 0, 255]];
const USAGES: &[&str] = &["1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2", "1.3.6.1.5.5.7.3.3", "2.5.29.37.0"];

/// The certificates of one seed.
pub struct Case {
    pub peer: Peer,
    /// Each of them, signed and unsigned.
    pub drafts: Vec<(Vec<u8>, Draft)>,
    /// What is unusual about them.
    pub oddities: Vec<&'static str>,
}

/// The case of a seed, with the usual choice in place of each `avoided` oddity.
pub fn generate(seed: u64, avoided: &[&'static str]) -> Case {
    let (mut random, avoided) = (StdRng::seed_from_u64(seed), avoided.to_vec());
    let reuses_names = random.random_ratio(1, 10);
    let mut generator = Generator { random, avoided, oddities: Vec::new(), reuses_names, count: 0 };
    let mut path = Vec::<Draft>::new();
    let length = generator.pick(&[1, 2, 2, 2, 3, 3, 3, 3, 4, 4, 5]);
    for depth in 0..length {
        path.push(generator.certificate(path.last(), None, depth + 1 < length));
    }
    let others = generator.alternatives(&path);
    let drafts = Vec::from_iter(path.into_iter().chain(others).map(|draft| (draft.sign(), draft)));
    let (mut sent, mut listed) = (Vec::new(), Vec::new());
    for (at, (der, _)) in drafts.iter().enumerate() {
        let (listed_percent, sent_percent) = match at {
            0 => (95, 20),
            _ if at + 1 == length => (3, 2),
            _ if at < length => (15, 95),
            _ => (50, 60),
        };
        listed.extend(generator.chance(listed_percent).then(|| der.clone()));
        sent.extend(generator.chance(sent_percent).then(|| der.clone()));
    }
    if listed.is_empty() {
        listed.push(generator.certificate(None, None, true).sign());
    }
    sent.shuffle(&mut generator.random);
    listed.shuffle(&mut generator.random);
    let expected_name = generator.chance(15).then(|| generator.pick(EXPECTED_NAMES));
    let expected_name = expected_name.filter(|it| !it.contains('_') || generator.allows("underscore")).map(Into::into);
    let (leaf, is_server) = (drafts[length - 1].0.clone(), generator.chance(50));
    Case {
        peer: Peer { leaf, sent, listed, is_server, expected_name, now_s: NOW_S },
        drafts,
        oddities: generator.oddities,
    }
}

struct Generator {
    random: StdRng,
    avoided: Vec<&'static str>,
    oddities: Vec<&'static str>,
    /// A certificate may have the name of its issuer.
    reuses_names: bool,
    count: u8,
}

impl Generator {
    fn chance(&mut self, percent: u32) -> bool {
        self.random.random_ratio(percent, 100)
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices.choose(&mut self.random).unwrap().clone()
    }

    fn several(&mut self, mut make: impl FnMut(&mut Generator) -> Vec<u8>) -> Vec<u8> {
        (0..self.pick(&[1, 1, 2, 3])).flat_map(|_| make(self)).collect()
    }

    /// True once in 250 calls.
    fn is_odd(&mut self, oddity: &'static str) -> bool {
        let is_odd = self.random.random_ratio(1, 250);
        is_odd && self.allows(oddity)
    }

    /// Records an oddity, unless it is avoided.
    fn allows(&mut self, oddity: &'static str) -> bool {
        let is_allowed = !self.avoided.contains(&oddity);
        self.oddities.extend(is_allowed.then_some(oddity));
        is_allowed
    }

    /// Whether a certificate lacks a key identifier.
    fn omits_identifier(&mut self, percent: u32) -> bool {
        self.chance(percent) && (!self.reuses_names || self.allows("reused name without key identifiers"))
    }

    /// A host name, for a common name or an alternative name.
    fn host(&mut self, is_common_name: bool) -> &'static str {
        let host = self.pick(HOSTS);
        let is_allowed = match host {
            "*.test" => self.allows("wildcard for a top-level domain") && self.allows("wildcard"),
            "*.a.test" | "*.b.a.test" => self.allows("wildcard"),
            "a.test." | "-.a.test" | "b..a.test" if is_common_name => self.allows("irregular host as common name"),
            _ => true,
        };
        if is_allowed { host } else { "x.a.test" }
    }

    /// The `usual` choice, or rarely one of the `odd` ones.
    fn mostly<T: Clone>(&mut self, usual: T, odd: &[(&'static str, T)]) -> T {
        odd.iter().fold(usual, |chosen, (oddity, choice)| if self.is_odd(oddity) { choice.clone() } else { chosen })
    }

    /// Renewed, rekeyed and cross-signed versions of the CAs of `path`.
    fn alternatives(&mut self, path: &[Draft]) -> Vec<Draft> {
        let mut others = Vec::new();
        for (at, authority) in path[..path.len() - 1].iter().enumerate() {
            if self.chance(8) {
                others.push(self.certificate(path[..at].last(), Some((&authority.subject, authority.key)), true));
            }
            if self.chance(3) {
                let key = if self.allows("CA with a new key") { SPARE_KEY } else { authority.key };
                others.push(self.certificate(path[..at].last(), Some((&authority.subject, key)), true));
            }
            if self.chance(6) {
                let root = self.certificate(None, None, true);
                let key = if at > 0 || self.allows("cross-signed root") { authority.key } else { SPARE_KEY };
                others.extend([self.certificate(Some(&root), Some((&authority.subject, key)), true), root]);
            }
        }
        others
    }

    /// Without an `issuer` it is self-signed. `identity` is a subject and a key.
    fn certificate(&mut self, issuer: Option<&Draft>, identity: Option<(&[u8], u8)>, is_ca: bool) -> Draft {
        self.count += 1;
        let own_key = self.count % SPARE_KEY + if self.chance(25) { ED25519_COUNT } else { 0 };
        let (subject, key) = match (identity, issuer) {
            (Some((subject, key)), _) => (subject.to_vec(), key),
            (None, Some(issuer)) if self.reuses_names && self.chance(30) => (issuer.subject.clone(), own_key),
            (None, _) => (self.subject(is_ca), own_key),
        };
        let serial: &[u8] = &[self.count];
        let serial =
            self.mostly(serial, &[("serial 0", &[0]), ("negative serial", &[0x80]), ("long serial", &[1; 30])]);
        let mut draft = Draft {
            version: self.mostly(2, &[("version 1 with extensions", 0), ("version 2", 1), ("version 4", 3)]),
            serial: value(2, serial),
            issuer: self.spelling(issuer.map_or(&subject, |it| &it.subject)),
            validity: self.validity(),
            subject,
            extensions: Vec::new(),
            key,
            signer: self.mostly(issuer.map_or(key, |it| it.key), &[("wrong signer", 0)]),
        };
        draft.extensions = [self.limits(is_ca), self.identifiers(&draft, issuer), self.names(is_ca)].concat();
        self.add_odd_extensions(&mut draft.extensions);
        if self.omits_identifier(if is_ca && issuer.is_some() { 1 } else { 6 }) {
            (draft.version, draft.extensions) = (0, Vec::new());
        }
        draft
    }

    fn validity(&mut self) -> [Vec<u8>; 2] {
        let from = [
            ("future", "300101000001Z"),
            ("begins now", "300101000000Z"),
            ("begins in 1950", "500101000000Z"),
            ("begins in the year 1", "00010101000000Z"),
            ("malformed time", "2001010000Z"),
        ];
        let until = [
            ("expired", "291231235959Z"),
            ("ends now", "300101000000Z"),
            ("ends in 1999", "991231235959Z"),
            ("ends in 9999", "99991231235959Z"),
            ("ends in 2050", "20500101000000Z"),
            ("malformed time", "400230000000Z"),
        ];
        [self.mostly("200101000000Z", &from), self.mostly("400101000000Z", &until)]
            .map(|text| value(if text.len() == 15 { 0x18 } else { 0x17 }, text.as_bytes()))
    }

    fn subject(&mut self, is_ca: bool) -> Vec<u8> {
        let common_name =
            if is_ca || self.chance(50) { format!("Name {}", self.count) } else { self.host(true).to_owned() };
        let organization = self.pick(&["Example", "Example", "Example", "Other", "Caf\u{e9}"]);
        let mut attributes = vec![self.attribute("2.5.4.10", organization), self.attribute("2.5.4.3", &common_name)];
        if self.chance(5) {
            attributes.push(sequence(&[oid("1.2.840.113549.1.9.1"), value(0x16, self.pick(MAILBOXES).as_bytes())]));
        }
        if self.is_odd("two common names") {
            let host = self.host(true);
            attributes.push(self.attribute("2.5.4.3", host));
        }
        if self.is_odd("attributes in one set") {
            attributes.sort();
            attributes = vec![attributes.concat()];
        }
        if !is_ca && self.is_odd("empty subject") {
            attributes.clear();
        }
        sequence(&Vec::from_iter(attributes.iter().map(|attribute| value(0x31, attribute))))
    }

    fn attribute(&mut self, id: &str, text: &str) -> Vec<u8> {
        let usual = if text.is_ascii() { self.pick(&[0x0c, 0x13]) } else { 0x0c };
        let tag = self.mostly(usual, &[("TeletexString", 0x14), ("BMPString", 0x1e), ("UniversalString", 0x1c)]);
        let contents: Vec<u8> = match tag {
            0x14 => text.chars().map(|it| it as u8).collect(),
            0x1c => text.chars().flat_map(|it| u32::from(it).to_be_bytes()).collect(),
            0x1e => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            _ => text.into(),
        };
        sequence(&[oid(id), value(tag, &contents)])
    }

    /// Sometimes changes the string type or the case of a name, or a letter.
    fn spelling(&mut self, name: &[u8]) -> Vec<u8> {
        let mut name = name.to_vec();
        if let Some(at) = name.windows(4).position(|it| it == b"Name") {
            name[at - 2] = self.mostly(name[at - 2], &[("issuer in UTF-8", 0x0c), ("issuer in IA5String", 0x16)]);
            name[at] = self.mostly(b'N', &[("issuer in lower case", b'n'), ("wrong issuer", b'G')]);
            name[at + 4] = self.mostly(b' ', &[("issuer with a tab", b'\t')]);
        }
        name
    }

    /// Basic constraints and usages.
    fn limits(&mut self, is_ca: bool) -> Vec<Vec<u8>> {
        let mut extensions = Vec::new();
        if self.chance(if is_ca { 96 } else { 60 }) {
            let flag = if is_ca != self.chance(2) { vec![1, 1, 0xff] } else { Vec::new() };
            let length = if is_ca && self.chance(25) { vec![2, 1, self.pick(&[0, 1, 2, 3])] } else { Vec::new() };
            let length = self.mostly(length, &[("path length 0", vec![2, 1, 0]), ("path length -1", vec![2, 1, 0xff])]);
            extensions.push(extension("2.5.29.19", self.chance(70), &sequence(&[flag, length])));
        }
        if self.chance(60) {
            let usual = self.pick(if is_ca { &[0x04, 0x06, 0x86] } else { &[0x80, 0xa0, 0x88] });
            let usage = if self.chance(8) { self.random.random() } else { self.mostly(usual, &[("no key usage", 0)]) };
            extensions.push(extension("2.5.29.15", self.chance(70), &bits(&[usage])));
        }
        if self.chance(if is_ca { 10 } else { 50 }) {
            let usages = if self.chance(70) {
                [oid(USAGES[0]), oid(USAGES[1])].concat()
            } else {
                self.several(|it| oid(it.pick(USAGES)))
            };
            let usages = self.mostly(usages, &[("server gated cryptography", oid("2.16.840.1.113730.4.1"))]);
            extensions.push(extension("2.5.29.37", self.chance(20), &value(0x30, &usages)));
        }
        if self.chance(4) {
            let kind = self.pick(&[0xc0, 0x80, 0x40, 0x20, 0x04, 0x02]);
            let kind = if kind == 0x04 && !self.allows("Netscape CA") { 0 } else { kind };
            extensions.push(extension("2.16.840.1.113730.1.1", self.chance(20), &bits(&[kind])));
        }
        extensions
    }

    /// The identifiers of the subject's and the issuer's keys.
    fn identifiers(&mut self, own: &Draft, issuer: Option<&Draft>) -> Vec<Vec<u8>> {
        let (issuer, mut extensions) = (issuer.unwrap_or(own), Vec::new());
        let mut fields = vec![value(0x80, &[self.mostly(issuer.key, &[("wrong key identifier", 99)]); 8])];
        let serial = if self.chance(5) { &[99] } else { &issuer.serial[2..] };
        if self.chance(15) && self.allows("issuer's serial number") {
            fields.extend([value(0xa1, &value(0xa4, &issuer.issuer)), value(0x82, serial)]);
        }
        for (id, contents) in [("2.5.29.14", value(4, &[own.key; 8])), ("2.5.29.35", sequence(&fields))] {
            let identifier = extension(id, self.is_odd("critical key identifier"), &contents);
            extensions.extend((!self.omits_identifier(25)).then_some(identifier));
        }
        extensions
    }

    /// Alternative names and name constraints.
    fn names(&mut self, is_ca: bool) -> Vec<Vec<u8>> {
        let mut extensions = Vec::new();
        if self.chance(if is_ca { 5 } else { 70 }) {
            let names = self.several(|it| it.name(false));
            extensions.push(extension("2.5.29.17", self.chance(10), &value(0x30, &names)));
        }
        if self.chance(if is_ca { 25 } else { 1 }) {
            let subtree = |it: &mut Generator| {
                let distance = it.mostly(vec![], &[("distance", vec![0x80, 1, 1]), ("distance", vec![0x81, 1, 1])]);
                sequence(&[it.name(true), distance])
            };
            let tags: &[u8] = self.pick(&[&[0xa0][..], &[0xa1], &[0xa0, 0xa1]]);
            let lists = Vec::from_iter(tags.iter().map(|tag| value(*tag, &self.several(subtree))));
            extensions.push(extension("2.5.29.30", self.chance(70), &sequence(&lists)));
        }
        extensions
    }

    fn name(&mut self, is_constraint: bool) -> Vec<u8> {
        let (tag, texts) = match (self.random.random_range(0..20), is_constraint) {
            (0..9, false) => return value(0x82, self.host(false).as_bytes()),
            (0..9, true) => (0x82, DOMAINS),
            (9..12, false) if self.chance(25) && self.allows("intricate URI") => (0x86, INTRICATE_URIS),
            (9..12, false) => (0x86, URIS),
            (9..12, true) => (0x86, DOMAINS),
            (12..14, true) if self.chance(70) => (0x81, DOMAINS),
            (12..14, _) => (0x81, MAILBOXES),
            (14..17, _) => return value(0x87, self.pick(if is_constraint { NETWORKS } else { ADDRESSES })),
            (17..19, _) => {
                let organization = self.pick(&["Example", " EXAMPLE ", "Other", "Caf\u{e9}"]);
                return value(0xa4, &sequence(&[value(0x31, &self.attribute("2.5.4.10", organization))]));
            }
            _ if self.chance(50) => return value(0x88, &[0x2a, 3]),
            _ => return value(0xa0, &[oid(self.pick(&["1.2.3", "1.2.4"])), value(0xa0, &value(0x0c, b"u"))].concat()),
        };
        value(tag, texts[self.random.random::<u32>() as usize % texts.len()].as_bytes())
    }

    fn add_odd_extensions(&mut self, extensions: &mut Vec<Vec<u8>>) {
        let location = value(0xa0, &value(0xa0, &value(0x86, b"http://a.test/crl")));
        for (oddity, id, contents) in [
            ("unknown extension", "1.2.3", vec![5, 0]),
            ("policies", "2.5.29.32", sequence(&[sequence(&[oid("1.2.3")])])),
            ("policy constraints", "2.5.29.36", sequence(&[vec![0x80, 1, 0]])),
            ("inhibit any policy", "2.5.29.54", vec![2, 1, 0]),
            ("CRL location", "2.5.29.31", sequence(&[sequence(&[location])])),
            ("malformed CRL location", "2.5.29.31", vec![5, 0]),
            ("malformed alternative names", "2.5.29.17", vec![5, 0]),
            ("issuer's alternative names", "2.5.29.18", sequence(&[value(0x82, b"a.test")])),
            ("no OCSP check", "1.3.6.1.5.5.7.48.1.5", vec![5, 0]),
            ("proxy", "1.3.6.1.5.5.7.1.14", sequence(&[sequence(&[oid("1.3.6.1.5.5.7.21.1")])])),
        ] {
            let is_critical = self.chance(40);
            extensions.extend(self.is_odd(oddity).then(|| extension(id, is_critical, &contents)));
        }
        extensions.shuffle(&mut StdRng::seed_from_u64(self.random.random()));
        if self.is_odd("repeated extension") {
            extensions.extend(extensions.first().cloned());
        }
    }
}
