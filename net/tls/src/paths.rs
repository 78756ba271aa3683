//! Builds and validates the path from a certificate to a listed one, by the rules that OpenSSL applies for Redis.
//!
//! Invariants
//! - A path continues through the listed certificates as far as they reach, and the limits of all of them apply.
//!   Unlike in OpenSSL, the last one need not be a root.
//! - Signatures are verified from the top, so no key is used before a listed certificate vouches for it.
//! - A search that reaches one of its bounds refuses the certificate.

use std::ptr;

use rustls::pki_types::UnixTime;

use crate::certificate::{Certificate, Side};
use crate::failure::Fault;

/// The most certificates in a path.
const LENGTH_MAX: usize = 10;
/// The most issuers that one search tries.
const STEPS_MAX: u32 = 200;
/// The most signatures that one search checks.
const SIGNATURES_MAX: u32 = 32;

/// Verifies the certificate of a peer on that `side`, which has also `sent` others.
pub(crate) fn verify(
    leaf: &Certificate,
    sent: &[Certificate],
    listed: &[Certificate],
    side: Side,
    now: UnixTime,
) -> Result<(), Fault> {
    let pinned = listed.iter().find(|it| it.encoded == leaf.encoded);
    Search::new(sent, listed, Some(side), now).extend(&mut vec![pinned.unwrap_or(leaf)], pinned.is_some())
}

/// Checks that one of the listed certificates can be part of a valid path.
pub(crate) fn verify_listed(one: &Certificate, listed: &[Certificate], now: UnixTime) -> Result<(), Fault> {
    Search::new(&[], listed, None, now).extend(&mut vec![one], true)
}

/// The issuers of our own certificate, nearest first, from the `rest` of its file and the valid listed certificates.
pub(crate) fn issuers<'a>(
    leaf: &'a Certificate,
    rest: &'a [Certificate],
    listed: &'a [Certificate],
    now: UnixTime,
) -> Vec<&'a Certificate> {
    let is_valid = |it: &&Certificate| it.check_validity(now).is_ok();
    let (mut issuers, mut last) = (Vec::<&Certificate>::new(), leaf);
    while !last.is_root() && issuers.len() < LENGTH_MAX {
        // Peers may support a signature that cannot be verified here.
        let is_issuer = |it: &&Certificate| {
            last.names_as_issuer(it)
                && issuers.iter().all(|known| known.encoded != it.encoded)
                && last.check_signed_by(it) != Err(Fault::UnknownIssuer)
        };
        let candidates = listed.iter().filter(is_valid).map(|it| (it, false)).chain(rest.iter().map(|it| (it, true)));
        let rank = |(it, is_sent): &(&Certificate, bool)| {
            (is_valid(it), it.is_authority(), it.is_root(), *is_sent, it.validity.until_s)
        };
        let Some((issuer, _)) = candidates.filter(|(it, _)| is_issuer(it)).max_by_key(rank) else { break };
        issuers.push(issuer);
        last = issuer;
    }
    issuers
}

/// A depth-first search for a valid path.
struct Search<'a> {
    sent: &'a [Certificate],
    listed: &'a [Certificate],
    /// `None` if the path does not begin with a peer's certificate.
    side: Option<Side>,
    now: UnixTime,
    steps_left: u32,
    signatures_left: u32,
}

impl<'a> Search<'a> {
    fn new(sent: &'a [Certificate], listed: &'a [Certificate], side: Option<Side>, now: UnixTime) -> Search<'a> {
        Search { sent, listed, side, now, steps_left: STEPS_MAX, signatures_left: SIGNATURES_MAX }
    }

    /// Tries each issuer of the path's last certificate, of which `is_listed` tells the origin.
    fn extend(&mut self, path: &mut Vec<&'a Certificate>, is_listed: bool) -> Result<(), Fault> {
        let last = *path.last().ok_or(Fault::UnknownIssuer)?;
        let sent = if is_listed { &[] } else { self.sent };
        let candidates = self.listed.iter().map(|it| (it, true)).chain(sent.iter().map(|it| (it, false)));
        let is_new = |it: &Certificate| !path.iter().any(|known| ptr::eq(*known, it));
        let candidates: Vec<_> = candidates.filter(|(it, _)| last.names_as_issuer(it) && is_new(it)).collect();
        if is_listed && (last.is_root() || candidates.is_empty()) {
            return self.validate(path);
        }
        let mut fault = Fault::UnknownIssuer;
        for &(issuer, is_listed) in &candidates {
            // A cross-certificate must not lift the limits of a listed root.
            let is_its_root =
                |it: &Certificate| it.is_root() && it.key == issuer.key && it.check_validity(self.now).is_ok();
            if !issuer.is_root() && candidates.iter().any(|(it, is_listed)| *is_listed && is_its_root(it)) {
                continue;
            }
            Fault::TooComplex.unless(path.len() < LENGTH_MAX)?;
            self.steps_left = self.steps_left.checked_sub(1).ok_or(Fault::TooComplex)?;
            path.push(issuer);
            let result = self.extend(path, is_listed);
            path.pop();
            match result {
                Ok(()) => return Ok(()),
                Err(found) if fault == Fault::UnknownIssuer => fault = found,
                Err(_) => {}
            }
        }
        Err(fault)
    }

    /// Validates a path that ends with a listed certificate.
    fn validate(&mut self, path: &[&Certificate]) -> Result<(), Fault> {
        let mut rest = path;
        while let [below @ .., issuer] = rest
            && let Some(subject) = below.last()
        {
            self.signatures_left = self.signatures_left.checked_sub(1).ok_or(Fault::TooComplex)?;
            subject.check_signed_by(issuer)?;
            self.check_issuer(issuer, below)?;
            // An ordinary certificate that has its issuer's name looks like an old root.
            Fault::NotAuthority.unless(rest.len() == path.len() || issuer.extensions.is_ca.is_some())?;
            rest = below;
        }
        let first = path.first().ok_or(Fault::UnknownIssuer)?;
        first.check_usable(self.now)?;
        Fault::Usage.unless(self.side.is_none_or(|side| first.may_identify(side)))?;
        // Names come last, so that only those that a CA has signed cause work.
        for (issuer_at, issuer) in path.iter().enumerate() {
            let Some(constraints) = &issuer.extensions.constraints else { continue };
            for (is_leaf, subject) in self.limited(path.iter().take(issuer_at)) {
                Fault::NameConstraint.unless(constraints.allow(&subject.constrained_names(is_leaf)))?;
            }
        }
        Ok(())
    }

    fn check_issuer(&self, issuer: &Certificate, below: &[&Certificate]) -> Result<(), Fault> {
        Fault::IssuerValidity.unless(issuer.check_validity(self.now).is_ok())?;
        issuer.check_usable(self.now)?;
        Fault::NotAuthority.unless(issuer.is_authority())?;
        Fault::IssuerUsage.unless(self.side.is_none_or(|side| issuer.allows(side)))?;
        let authority_count = self.limited(below.iter()).filter(|(is_leaf, _)| !is_leaf).count();
        Fault::PathLength.unless(issuer.extensions.path_length.is_none_or(|max| authority_count <= max as usize))
    }

    /// The certificates below a CA that its limits apply to, each with whether it is the leaf.
    fn limited<'b>(
        &self,
        below: impl Iterator<Item = &'b &'b Certificate>,
    ) -> impl Iterator<Item = (bool, &'b Certificate)> {
        let all = below.enumerate().map(|(at, it)| (at == 0 && (self.side.is_some() || !it.is_authority()), *it));
        all.filter(|(is_leaf, it)| *is_leaf || !it.is_self_issued())
    }
}
