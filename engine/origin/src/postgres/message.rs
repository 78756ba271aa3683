//! The messages that PostgreSQL sends, as its manual specifies them under "Message Formats".

use super::{Failure, Reader};
use bytes::Bytes;
use std::str::FromStr;

pub(crate) struct Message {
    pub tag: u8,
    pub body: Bytes,
    /// The message was over the session's limit, and `body` is only its beginning.
    pub is_truncated: bool,
}

/// A column of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Column {
    pub name: String,
    /// For a domain, the OID of its base type.
    pub type_oid: u32,
}

impl Column {
    /// Decodes a RowDescription.
    pub(super) fn list(body: &[u8]) -> Option<Vec<Column>> {
        let mut reader = Reader(body);
        let count = reader.u16()?;
        let column = |_| {
            let (name, _source, type_oid, _layout) = (reader.name()?, reader.take(6)?, reader.u32()?, reader.take(8)?);
            Some(Column { name: String::from_utf8_lossy(name).into(), type_oid })
        };
        (0..count).map(column).collect()
    }
}

/// A DataRow.
pub(crate) struct Row(pub Message);

impl Row {
    /// The values in order, with `None` for NULL. Those of a truncated row end early.
    pub fn values(&self) -> impl Iterator<Item = Option<&[u8]>> {
        let mut reader = Reader(self.0.body.get(2..).unwrap_or_default());
        std::iter::from_fn(move || match reader.u32()? {
            u32::MAX => Some(None),
            length => reader.take(length as usize).map(Some),
        })
    }

    /// A value as text; empty for NULL.
    pub fn text(&self, index: usize) -> String {
        String::from_utf8_lossy(self.values().nth(index).flatten().unwrap_or_default()).into()
    }

    pub fn is_true(&self, index: usize) -> bool {
        self.values().nth(index).flatten() == Some(b"t")
    }

    pub fn number<T: FromStr>(&self, index: usize) -> Result<T, Failure> {
        self.text(index).parse().map_err(|_| Failure::malformed())
    }

    /// An array of OIDs.
    pub fn oids(&self, index: usize) -> Vec<u32> {
        self.text(index).split(['{', ',', '}']).filter_map(|oid| oid.parse().ok()).collect()
    }

    /// A position in the WAL.
    pub fn lsn(&self, index: usize) -> Result<u64, Failure> {
        let half = |digits| u32::from_str_radix(digits, 16).ok().map(u64::from);
        let text = self.text(index);
        text.split_once('/').and_then(|(high, low)| Some(half(high)? << 32 | half(low)?)).ok_or_else(Failure::malformed)
    }
}
