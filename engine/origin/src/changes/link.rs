//! A logical replication connection, as PostgreSQL's manual specifies it under "Streaming Replication Protocol".

use crate::feed::{History, ServerId};
use crate::postgres::{CONTROL_TIMEOUT, Config, Failure, Message, Purpose, Reader, Session, quoted, within};
use bytes::{BufMut, Bytes};
use postgres_protocol::message::frontend;

/// The start and end positions and the time, which precede the data of a message.
const DATA_HEADER_BYTES: usize = 25;
/// PostgreSQL counts time from the year 2000.
const EPOCH_MS: u64 = 946_684_800_000;

pub(crate) struct Link {
    session: Session,
    pub(super) server: ServerId,
    pub history: History,
    /// How far the WAL was flushed when the connection was opened.
    pub(super) flushed_lsn: u64,
}

pub(super) enum Event {
    /// A message of pgoutput. One that is very large is cut short.
    Data(Bytes),
    /// Everything before this position has been sent.
    KeepAlive { lsn: u64, wants_reply: bool },
}

impl Link {
    /// Connects to the server that `control` is connected to.
    pub async fn open(config: &Config, control: &mut Session) -> Result<Link, Failure> {
        let row = control.row(&format!("SELECT {}, getdatabaseencoding()", ServerId::COLUMNS), &[]).await?;
        let server = ServerId::of_primary(&row)?;
        // Such a database stores any bytes. Asked for UTF-8, the stream would fail at the first that is not.
        let encoding = if row.text(ServerId::COLUMN_COUNT) == "SQL_ASCII" { "SQL_ASCII" } else { "UTF8" };
        let opening = async {
            let mut session = Session::open_at(config, control.host_index, Purpose::Replication(encoding)).await?;
            let system = session.command("IDENTIFY_SYSTEM").await?.ok_or_else(Failure::malformed)?;
            Ok((session, system))
        };
        let (mut session, system) = opening.await.map_err(|failure: Failure| {
            let hint = "replication needs the REPLICATION right, a free WAL sender, and `direct-dsn` behind a pooler";
            Failure { text: format!("{}; {hint}", failure.text), ..failure }
        })?;
        // The timeout makes PostgreSQL release the replication slot if this end of the connection disappears.
        let sql = format!("SET wal_sender_timeout = '15s'; SELECT {}", ServerId::COLUMNS);
        if ServerId::of_primary(&session.command(&sql).await?.ok_or_else(Failure::malformed)?)? != server {
            return Err("the dsn leads to several servers; name the primary alone in `direct-dsn`".into());
        }
        let history = History::new(system.number(0)?, system.number(1)?, &system.text(3));
        Ok(Link { session, server, history, flushed_lsn: system.lsn(2)? })
    }

    pub(super) async fn start(&mut self, slot: &str, publication: &str, lsn: u64) -> Result<(), Failure> {
        let (slot, publication) = (quoted(slot), quoted(publication).replace('\'', "''"));
        let (high, low) = (lsn >> 32, lsn as u32);
        let options = format!("proto_version '1', publication_names '{publication}'");
        let command = format!("START_REPLICATION SLOT {slot} LOGICAL {high:X}/{low:X} ({options})");
        frontend::query(&command, &mut self.session.output)?;
        match within(CONTROL_TIMEOUT, self.session.next()).await? {
            Message { tag: b'W', .. } => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Safe to cancel.
    pub(super) async fn next(&mut self) -> Result<Event, Failure> {
        let message = self.session.next().await?;
        let mut reader = Reader(&message.body);
        match (message.tag, reader.byte(), reader.u64(), reader.u64(), reader.byte()) {
            (b'd', Some(b'w'), ..) if message.body.len() > DATA_HEADER_BYTES => {
                Ok(Event::Data(message.body.slice(DATA_HEADER_BYTES..)))
            }
            (b'd', Some(b'k'), Some(lsn), _, Some(flag)) => Ok(Event::KeepAlive { lsn, wants_reply: flag == 1 }),
            _ => Err(unexpected(&message)),
        }
    }

    /// Tells PostgreSQL that the WAL before `lsn` is no longer needed. It is sent while `next` waits.
    pub(super) fn confirm(&mut self, lsn: u64, wants_reply: bool) {
        let (output, time_us) = (&mut self.session.output, crate::unix_ms().saturating_sub(EPOCH_MS) * 1000);
        // A CopyData message of 38 bytes: the positions written, flushed and applied, the time and the flag.
        output.put_slice(b"d\0\0\0\x26r");
        [lsn, lsn, lsn, time_us].into_iter().for_each(|word| output.put_u64(word));
        output.put_u8(wants_reply.into());
    }
}

fn unexpected(message: &Message) -> Failure {
    if message.tag == b'E' { Failure::reported(&message.body) } else { Failure::lost("the replication stream ended") }
}
