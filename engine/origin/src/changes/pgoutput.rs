//! The messages of pgoutput, in protocol version 1 with values as text.
//!
//! PostgreSQL's manual specifies them under "Logical Replication Message Formats".

use super::Reader;

#[derive(Debug, PartialEq)]
pub(super) enum Message<'a> {
    Begin {
        xid: u32,
    },
    Commit {
        end_lsn: u64,
    },
    Relation {
        oid: u32,
        columns: Vec<Column>,
    },
    Row {
        oid: u32,
        change: Change<'a>,
    },
    Truncate {
        oids: Vec<u32>,
    },
    /// A message that describes a type or a replication origin, which needs no action.
    Other,
}

#[derive(Debug, PartialEq)]
pub(super) struct Column {
    pub name: Vec<u8>,
    is_identity: bool,
    type_oid: u32,
    type_modifier: u32,
}

/// An insert, update or delete. An update has no old row if its replica identity stays the same.
#[derive(Debug, PartialEq)]
pub(super) struct Change<'a> {
    pub is_insert: bool,
    old: Option<Vec<Cell<'a>>>,
    new: Option<Vec<Cell<'a>>>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Cell<'a> {
    Null,
    /// A TOASTed value that an update did not change, and that the message therefore omits.
    Unchanged,
    Text(&'a [u8]),
}

impl<'a> Change<'a> {
    /// The distinct old and new values of some columns, leaving out a row that has a NULL among them. `None` if the
    /// message does not include them.
    pub fn values(&self, columns: &[Column], names: &[String]) -> Option<[Option<Vec<&'a [u8]>>; 2]> {
        let (mut old_values, mut new_values) = (Some(Vec::new()), Some(Vec::new()));
        for name in names {
            let index = columns.iter().position(|column| column.name == name.as_bytes())?;
            if !self.is_insert && !columns[index].is_identity {
                return None;
            }
            let cell =
                |row: &Option<Vec<Cell<'a>>>| row.as_ref().map_or(Some(Cell::Null), |row| row.get(index).copied());
            let (old, new) = match (cell(&self.old)?, cell(&self.new)?) {
                (Cell::Unchanged, _) | (Cell::Null, Cell::Unchanged) => return None,
                (old, Cell::Unchanged) => (old, old),
                cells => cells,
            };
            for (values, cell) in [(&mut old_values, old), (&mut new_values, new)] {
                match (values.as_mut(), cell) {
                    (Some(values), Cell::Text(text)) => values.push(text),
                    _ => *values = None,
                }
            }
        }
        new_values.take_if(|new| old_values.as_ref() == Some(new));
        Some([old_values, new_values])
    }
}

/// The table that a row message is about, even if the rest of it is missing.
pub(super) fn table_of_row(bytes: &[u8]) -> Option<u32> {
    let mut reader = Reader(bytes);
    reader.byte().filter(|tag| b"IUD".contains(tag)).and_then(|_| reader.u32())
}

/// `None` for a message that is malformed or unknown.
pub(super) fn parse(bytes: &[u8]) -> Option<Message<'_>> {
    let mut reader = Reader(bytes);
    match reader.byte()? {
        b'B' => reader.take(16).and_then(|_| reader.u32()).map(|xid| Message::Begin { xid }),
        b'C' => reader.take(9).and_then(|_| reader.u64()).map(|end_lsn| Message::Commit { end_lsn }),
        b'R' => {
            let (oid, _schema, _name, _identity) = (reader.u32()?, reader.name()?, reader.name()?, reader.byte()?);
            Some(Message::Relation {
                oid,
                columns: (0..reader.u16()?).map(|_| reader.column()).collect::<Option<_>>()?,
            })
        }
        tag @ (b'I' | b'U' | b'D') => {
            let oid = reader.u32()?;
            let has_old = tag == b'D' || *reader.0.first()? != b'N';
            let old = if has_old { Some(reader.row(b"KO")?) } else { None };
            let new = if tag == b'D' { None } else { Some(reader.row(b"N")?) };
            Some(Message::Row { oid, change: Change { is_insert: tag == b'I', old, new } })
        }
        b'T' => {
            let (count, _options) = (reader.u32()?, reader.byte()?);
            Some(Message::Truncate { oids: (0..count).map(|_| reader.u32()).collect::<Option<_>>()? })
        }
        b'Y' | b'O' => Some(Message::Other),
        _ => None,
    }
}

impl<'a> Reader<'a> {
    fn column(&mut self) -> Option<Column> {
        let (is_identity, name) = (self.byte()? & 1 == 1, self.name()?.to_vec());
        Some(Column { name, is_identity, type_oid: self.u32()?, type_modifier: self.u32()? })
    }

    fn row(&mut self, tags: &[u8]) -> Option<Vec<Cell<'a>>> {
        self.byte().filter(|tag| tags.contains(tag))?;
        (0..self.u16()?).map(|_| self.cell()).collect()
    }

    fn cell(&mut self) -> Option<Cell<'a>> {
        match self.byte()? {
            b'n' => Some(Cell::Null),
            b'u' => Some(Cell::Unchanged),
            b't' => self.u32().and_then(|bytes| self.0.split_off(..bytes as usize)).map(Cell::Text),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the ids found in a row message. Each of `rows` is a tuple's tag followed by one cell: `n` (NULL), `u`
    /// (unchanged) or a digit.
    fn check(tag: char, rows: &[&str], is_identity: bool, expected: Option<&str>) {
        let row = |row: &&str| match row.split_at(1) {
            (tag, cell @ ("n" | "u")) => format!("{tag}\0\x01{cell}"),
            (tag, digit) => format!("{tag}\0\x01t\0\0\0\x01{digit}"),
        };
        let bytes = format!("{tag}\0\0\0\x07{}", rows.iter().map(row).collect::<String>()).into_bytes();
        let Some(Message::Row { oid: 7, change }) = parse(&bytes) else { panic!("{tag} {rows:?}") };
        let columns = [Column { name: b"id".to_vec(), is_identity, type_oid: 0, type_modifier: 0 }];
        let found =
            change.values(&columns, &["id".into()]).map(|rows| rows.map(Option::unwrap_or_default).concat().concat());
        assert_eq!(found.as_deref(), expected.map(str::as_bytes), "{tag} {rows:?}");
        assert_eq!(change.values(&columns, &["other".into()]), None);
        (0..bytes.len()).for_each(|end| assert_eq!(parse(&bytes[..end]), None));
    }

    #[test]
    fn a_change_names_all_its_ids_or_none() {
        check('I', &["N1"], false, Some("1"));
        check('I', &["Nn"], true, Some(""));
        check('U', &["N1"], true, Some("1"));
        check('U', &["N1"], false, None);
        check('U', &["K1", "N2"], true, Some("12"));
        check('U', &["O1", "N1"], true, Some("1"));
        check('U', &["K1", "Nu"], true, Some("1"));
        check('U', &["Nu"], true, None);
        check('D', &["K1"], true, Some("1"));
        check('D', &["Kn"], false, None);
    }
}
