//! Answers the server's requests for a password, until it is ready for queries.
//!
//! Invariant: with `channel_binding=require`, no password is sent in any other way, and no other login is accepted.

use super::config::{Config, Host};
use super::{Failure, Reader, Session};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256};
use postgres_protocol::message::frontend;

const OK: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

/// `end_point` is the channel binding of the TLS session, if there is one.
pub(super) async fn authenticate(
    session: &mut Session,
    config: &Config,
    host: &Host,
    end_point: Option<Vec<u8>>,
) -> Result<(), Failure> {
    let password = || config.password_for(host).ok_or("the database asks for a password; add it to the dsn");
    let unbound = "the database does not offer channel binding; use TLS and SCRAM, or remove channel_binding=require";
    let needs_binding = config.channel_binding == Some(true);
    let (mut scram, mut is_bound, mut is_accepted) = (None::<ScramSha256>, false, false);
    loop {
        let message = session.next().await?;
        let mut reader = Reader(&message.body);
        let output = &mut session.output;
        match (message.tag, reader.u32()) {
            (b'E', _) => return Err(Failure::reported(&message.body)),
            (b'K', Some(process_id)) => session.process_id = process_id,
            (b'Z', _) if is_accepted => return Ok(()),
            (b'R', Some(OK | CLEARTEXT | MD5)) if needs_binding && !is_bound => return Err(unbound.into()),
            // A server that ends SCRAM early has not proved that it knows the password.
            (b'R', Some(OK)) if scram.is_none() => is_accepted = true,
            (b'R', Some(CLEARTEXT)) if scram.is_none() => frontend::password_message(password()?.as_bytes(), output)?,
            (b'R', Some(MD5)) if scram.is_none() => {
                let salt = reader.u32().ok_or_else(Failure::malformed)?.to_be_bytes();
                let hash = md5_hash(config.user.as_bytes(), password()?.as_bytes(), salt);
                frontend::password_message(hash.as_bytes(), output)?;
            }
            (b'R', Some(SASL)) => {
                let offers_binding = std::iter::from_fn(|| reader.name()).any(|it| it == SCRAM_SHA_256_PLUS.as_bytes());
                let (mechanism, binding) = match end_point.clone().filter(|_| config.channel_binding != Some(false)) {
                    Some(hash) if offers_binding => (SCRAM_SHA_256_PLUS, ChannelBinding::tls_server_end_point(hash)),
                    _ if needs_binding => return Err(unbound.into()),
                    Some(_) => (SCRAM_SHA_256, ChannelBinding::unrequested()),
                    None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
                };
                is_bound = mechanism == SCRAM_SHA_256_PLUS;
                let scram = scram.insert(ScramSha256::new(password()?.as_bytes(), binding));
                frontend::sasl_initial_response(mechanism, scram.message(), output)?;
            }
            (b'R', Some(SASL_CONTINUE)) => {
                let scram = scram.as_mut().ok_or_else(Failure::malformed)?;
                scram.update(reader.0)?;
                frontend::sasl_response(scram.message(), output)?;
            }
            (b'R', Some(SASL_FINAL)) => scram.take().ok_or_else(Failure::malformed)?.finish(reader.0)?,
            (b'R', Some(_)) if scram.is_none() => {
                return Err(
                    "the database asks for an unsupported login; use scram-sha-256 or cert in pg_hba.conf".into()
                );
            }
            _ => return Err(Failure::malformed()),
        }
    }
}
