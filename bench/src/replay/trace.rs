//! Streams recorded requests from any of the supported trace formats.
//!
//! | file | columns |
//! |---|---|
//! | CSV with a header | by name: `time` (or `op_time`), `key`, `size`, `op`, `ttl`, `op_count`, as Meta's have them |
//! | Twitter's CSV | `time,key,key size,value size,client,op,ttl`, no header |
//! | libCacheSim's oracleGeneral | 24 bytes: time `u32`, key `u64`, size `u32`, next access `i64`, little-endian |
//!
//! `crate::input` decompresses the file, and `crate::sheet` also accepts tables saved by spreadsheets.
//!
//! Reads of size 0 are left out, as libCacheSim leaves them out: the recorder saw no value.
//!
//! Absent on purpose: loading the whole file into memory. A second pass reopens it.

use std::io::{self, BufRead as _, Read as _};
use std::path::{Path, PathBuf};

use crate::input::{self, Input};
use crate::number_format::{self, NumberError};
use crate::sheet::{First, Sheet};

const ORACLE_BYTES: usize = 24;
const TWITTER: Columns = Columns { time: Some(0), key: 1, size: Some(3), op: Some(5), ttl: Some(6), count: None };
const TWITTER_COLUMNS: usize = 7;

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reads the key. The caller handles a miss.
    Read,
    /// Stores a value.
    Write,
    /// Removes the key.
    Delete,
}

/// Names of operations, in any case.
const OPERATIONS: &[(&str, Access)] = &[
    ("", Access::Read),
    ("get", Access::Read),
    ("gets", Access::Read),
    ("read", Access::Read),
    ("get_lease", Access::Read),
    ("set", Access::Write),
    ("add", Access::Write),
    ("replace", Access::Write),
    ("cas", Access::Write),
    ("append", Access::Write),
    ("prepend", Access::Write),
    ("incr", Access::Write),
    ("decr", Access::Write),
    ("write", Access::Write),
    ("set_lease", Access::Write),
    ("delete", Access::Delete),
    ("del", Access::Delete),
    ("remove", Access::Delete),
];

/// One request of a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// Seconds, as in the source.
    pub time_s: u64,
    /// The key, or its hash if it is not a number.
    pub key: u64,
    /// Bytes of the value.
    pub size: u32,
    /// The operation.
    pub access: Access,
    /// The TTL of a written value in seconds; 0 means none.
    pub ttl_s: u32,
    /// The number of identical requests that the line stands for.
    pub count: u32,
}

/// The column index of each field.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Columns {
    time: Option<usize>,
    key: usize,
    size: Option<usize>,
    op: Option<usize>,
    ttl: Option<usize>,
    count: Option<usize>,
}

impl Columns {
    /// The columns that the first row names, or those of Twitter's traces if it has as many.
    fn of(fields: &[String]) -> Option<First<Columns>> {
        let at = |wanted: &[&str]| fields.iter().position(|name| wanted.contains(&name.trim_start_matches(['#', ' '])));
        let Some(key) = at(&["key", "obj_id", "id"]) else {
            return (fields.len() == TWITTER_COLUMNS).then_some(First::Record(TWITTER));
        };
        Some(First::Header(Columns {
            time: at(&["time", "op_time", "timestamp"]),
            key,
            size: at(&["size", "value_size", "obj_size"]),
            op: at(&["op", "operation"]),
            ttl: at(&["ttl"]),
            count: at(&["op_count"]),
        }))
    }
}

enum Format {
    Table(Box<Sheet>, Columns),
    /// The records, and the number of the last one, from 1.
    Oracle(Input, u64),
}

/// A trace being read.
pub struct Trace {
    path: PathBuf,
    format: Format,
    /// Reads of size 0 so far.
    pub left_out: u64,
}

impl Trace {
    /// Opens a file at its first request.
    ///
    /// # Errors
    /// The file is unreadable or not a trace.
    pub fn open(path: &Path) -> io::Result<Trace> {
        let format =
            open(path).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
        Ok(Trace { path: path.to_owned(), format, left_out: 0 })
    }

    fn read(&mut self) -> io::Result<Option<Request>> {
        match &mut self.format {
            Format::Table(sheet, columns) => {
                if !sheet.advance()? {
                    return Ok(None);
                }
                parse(sheet, columns).map(Some).map_err(io::Error::other)
            }
            Format::Oracle(input, number) => {
                *number += 1;
                next_record(input)
            }
        }
    }

    fn place(&self, error: &io::Error) -> io::Error {
        let (what, number) = match &self.format {
            Format::Table(sheet, _) => ("line", sheet.line()),
            Format::Oracle(_, number) => ("record", *number),
        };
        io::Error::new(error.kind(), format!("{}, {what} {number}: {error}", self.path.display()))
    }
}

impl Iterator for Trace {
    type Item = io::Result<Request>;

    fn next(&mut self) -> Option<io::Result<Request>> {
        loop {
            match self.read() {
                Ok(Some(Request { size: 0, access: Access::Read, .. })) => self.left_out += 1,
                Ok(request) => return request.map(Ok),
                Err(error) => return Some(Err(self.place(&error))),
            }
        }
    }
}

fn open(path: &Path) -> io::Result<Format> {
    let mut input = input::open(path)?;
    // Binary records contain bytes that text does not, at least the zero upper half of a small size.
    if !input::is_text(&input::peek(&mut input, ORACLE_BYTES)?) {
        return Ok(Format::Oracle(input, 0));
    }
    let found = Sheet::open(input, Columns::of)?;
    let (sheet, columns) =
        found.ok_or_else(|| io::Error::other("neither a header with a column `key` nor seven columns"))?;
    Ok(Format::Table(Box::new(sheet), columns))
}

fn next_record(input: &mut Input) -> io::Result<Option<Request>> {
    let mut record = [0; ORACLE_BYTES];
    let buffered = input.fill_buf()?;
    if let Some(whole) = buffered.first_chunk() {
        record = *whole;
        input.consume(ORACLE_BYTES);
    } else {
        let mut piece = Vec::with_capacity(ORACLE_BYTES);
        input.by_ref().take(ORACLE_BYTES as u64).read_to_end(&mut piece)?;
        match piece.len() {
            0 => return Ok(None),
            ORACLE_BYTES => record.copy_from_slice(&piece),
            _ => return Err(io::Error::other("truncated record")),
        }
    }
    let number =
        |range: std::ops::Range<usize>| record[range].iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    // -1 means that the key is never accessed again.
    if number(16..24).cast_signed() < -1 {
        return Err(io::Error::other("invalid next access: the file is not an oracleGeneral trace"));
    }
    Ok(Some(Request {
        time_s: number(0..4),
        key: number(4..12),
        size: number(12..16) as u32,
        access: Access::Read,
        ttl_s: 0,
        count: 1,
    }))
}

fn parse(sheet: &mut Sheet, columns: &Columns) -> Result<Request, String> {
    let key = key_of(sheet.field(columns.key))?;
    let operation = columns.op.map_or(&b""[..], |column| sheet.field(column));
    let known = OPERATIONS.iter().find(|(name, _)| operation.eq_ignore_ascii_case(name.as_bytes()));
    let Some((_, access)) = known else {
        return Err(format!("`{}` is not an operation", String::from_utf8_lossy(operation)));
    };
    Ok(Request {
        time_s: number(sheet, columns.time, "time", 0)?,
        key,
        size: number(sheet, columns.size, "size", 1)?.min(u64::from(u32::MAX)) as u32,
        access: *access,
        ttl_s: number(sheet, columns.ttl, "ttl", 0)?.min(u64::from(u32::MAX)) as u32,
        count: number(sheet, columns.count, "count", 1)?.clamp(1, u64::from(u32::MAX)) as u32,
    })
}

fn key_of(text: &[u8]) -> Result<u64, String> {
    if let Some(number) = number_format::digits(text) {
        return Ok(number);
    }
    if text.is_empty() {
        return Err("no key".into());
    }
    if number_format::is_shortened(text) {
        let text = String::from_utf8_lossy(text);
        return Err(format!("a spreadsheet has shortened the key to `{text}`: use the original table"));
    }
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    Ok(number.unwrap_or_else(|| keyspace::Routing::with_seed(0).place(text).hash))
}

/// Parses an integer, or a fraction for times. Returns `default` if the field is absent.
fn number(sheet: &mut Sheet, column: Option<usize>, name: &str, default: u64) -> Result<u64, String> {
    let Some(column) = column else { return Ok(default) };
    let text = sheet.field(column);
    if let Some(number) = number_format::digits(text) {
        return Ok(number);
    }
    if text.is_empty() {
        return Ok(default);
    }
    sheet.number(column, name != "time").map(|number| number as u64).map_err(|unclear| {
        let text = String::from_utf8_lossy(sheet.field(column));
        match unclear {
            NumberError::Invalid => format!("`{text}` is not a valid {name}"),
            NumberError::Ambiguous => {
                format!("`{text}` may be a fraction or thousands: write the column `{name}` without separators")
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;

    use ruzstd::encoding::CompressionLevel;

    use super::*;

    fn read(content: &[u8]) -> Result<Vec<Request>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), content).unwrap();
        let trace = Trace::open(file.path()).map_err(|error| error.to_string())?;
        trace.collect::<io::Result<Vec<Request>>>().map_err(|error| error.to_string())
    }

    fn get(time_s: u64, key: u64, size: u32) -> Request {
        Request { time_s, key, size, access: Access::Read, ttl_s: 0, count: 1 }
    }

    #[test]
    fn every_format_is_read() {
        let two = vec![get(5, 7, 512), Request { access: Access::Write, ttl_s: 60, ..get(6, 8, 1) }];
        assert_eq!(read(b"time,key,size,op,ttl\n5,7,512,get,\n6,8,1,set,60\n"), Ok(two.clone()));
        assert_eq!(read(b"5,7,1,512,3,get,0\n6,8,1,1,3,add,60\n"), Ok(two));
        let counted = Request { count: 3, ..get(0, 7, 10) };
        assert_eq!(read(b"key,op,size,op_count,key_size\n7,GET,10,3,40\n"), Ok(vec![counted]));
        let mut record = Vec::new();
        for (time, key, size) in [(5_u32, 7_u64, 512_u32), (6, 8, 1)] {
            record.extend([&time.to_le_bytes()[..], &key.to_le_bytes(), &size.to_le_bytes(), &[0; 8]].concat());
        }
        assert_eq!(read(&record), Ok(vec![get(5, 7, 512), get(6, 8, 1)]));
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packed.write_all(&record).unwrap();
        assert_eq!(read(&packed.finish().unwrap()).map(|requests| requests.len()), Ok(2));
    }

    /// Regression test: none of these may be rejected or silently misread.
    #[test]
    fn a_table_is_the_same_however_it_was_saved() {
        let table = "time,key,size,op,ttl\n5,7,512,get,\n6,8,1024,set,60\n7,abc,1,delete,\n";
        let expected = read(table.as_bytes()).unwrap();
        assert_eq!(expected.len(), 3);
        let utf16 =
            |text: &str, to_bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to_bytes).collect::<Vec<u8>>();
        let quoted: String = table.lines().map(|line| format!("\"{}\"\n", line.replace(',', "\",\""))).collect();
        for (how, content) in [
            ("CR LF", table.replace('\n', "\r\n").into_bytes()),
            ("no last line end", table.trim_end().into()),
            ("blank lines", format!("\n{table}\n\r\n  \n").into_bytes()),
            ("empty rows", table.replace("\n7", "\n,,,,\n7").into_bytes()),
            ("quotes", quoted.into_bytes()),
            ("blanks", table.replace(',', " , ").into_bytes()),
            ("capitals", table.replace("time,key,size,op", "#Time,KEY,Size,Op").replace("get", "GET").into_bytes()),
            ("semicolons", table.replace(',', ";").into_bytes()),
            ("tabs", table.replace(',', "\t").into_bytes()),
            ("bars", table.replace(',', "|").into_bytes()),
            ("Excel's first line", format!("sep=;\r\n{}", table.replace(',', ";")).into_bytes()),
            ("a title", format!("\"Requests, March\",,,,\n,,,,\n{table}").into_bytes()),
            ("points", table.replace("5,7", "5.0,7").replace("512", "512.00").into_bytes()),
            ("commas", table.replace(',', ";").replace("5;7", "5,25;7").replace("1024", "1.024").into_bytes()),
            ("groups", table.replace("1024", "\"1,024\"").into_bytes()),
            ("UTF-8 with BOM", [b"\xef\xbb\xbf", table.as_bytes()].concat()),
            ("UTF-16LE", [&b"\xff\xfe"[..], &utf16(table, u16::to_le_bytes)].concat()),
            ("UTF-16BE", [&b"\xfe\xff"[..], &utf16(table, u16::to_be_bytes)].concat()),
            ("UTF-16LE without BOM", utf16(table, u16::to_le_bytes)),
            ("UTF-16BE without BOM", utf16(table, u16::to_be_bytes)),
        ] {
            assert_eq!(read(&content).as_ref(), Ok(&expected), "{how}");
        }
    }

    #[test]
    fn compressed_traces_are_read_completely() {
        let gzip = |text: &str| {
            let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            packed.write_all(text.as_bytes()).unwrap();
            packed.finish().unwrap()
        };
        let zstd = |text: &str| ruzstd::encoding::compress_to_vec(text.as_bytes(), CompressionLevel::Fastest);
        let skipped = b"\x50\x2a\x4d\x18\x03\0\0\0abc".to_vec();
        let (first, second) = ("key\n1\n2\n", "3\n4\n");
        for (how, parts) in [
            ("members of gzip", vec![gzip(first), gzip(second)]),
            ("frames of zstd", vec![zstd(first), zstd(second)]),
            ("frames without content between them", vec![skipped.clone(), zstd(first), skipped, zstd(second)]),
        ] {
            let keys = read(&parts.concat()).map(|requests| requests.iter().map(|it| it.key).collect::<Vec<u64>>());
            assert_eq!(keys, Ok(vec![1, 2, 3, 4]), "{how}");
            let cut = parts.concat();
            read(&cut[..cut.len() - 5]).expect_err(how);
        }
    }

    #[test]
    fn reads_without_a_size_are_left_out() {
        let table = "key,size,op\n1,0,get\n2,5,get\n3,0,set\n4,0,delete\n5,,get\n";
        let keys: Vec<u64> = read(table.as_bytes()).unwrap().iter().map(|request| request.key).collect();
        assert_eq!(keys, [2, 3, 4, 5]);
        assert_eq!(read(&[0; 2 * ORACLE_BYTES]), Ok(vec![]));
    }

    #[test]
    fn non_numeric_keys_stay_distinct() {
        let requests = read(b"key\nabc\nabd\nabc\n").unwrap();
        assert!(requests[0].key == requests[2].key && requests[0].key != requests[1].key);
    }

    #[test]
    fn a_broken_line_is_named() {
        for (content, expected) in [
            ("time,key,size,op,ttl\n1,2,3,get,\n1,2,x,get,\n", "line 3: `x` is not a valid size"),
            ("time,key\n1,2\n1\n", "line 3: no key"),
            ("key,op\n1,fly\n", "line 2: `fly` is not an operation"),
            ("a,b\n", "neither a header"),
            ("\n\ntime,key\n\n1,2\n\n\n1\n", "line 8: no key"),
            ("time,key\r\n1,2\r\n\r\n1", "line 4: no key"),
            ("key,size\n1,7.168\n", "line 2: `7.168` may be a fraction or thousands"),
            ("key\n1.23457E+18\n", "line 2: a spreadsheet has shortened the key"),
            ("key,note\n1,\"a\n2,b\n3,c\n", "line 2: a quote opens a field"),
        ] {
            let error = read(content.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        assert!(read(&[0; 30]).unwrap_err().contains("record 2: truncated record"));
        assert!(read(&[[0; 8], [0; 8], [0xf0; 8]].concat()).unwrap_err().contains("is not an oracleGeneral"));
        for (magic, expected) in
            [(&b"\xfd7zXZ\0\0\x04"[..], "compressed with xz"), (b"PK\x03\x04\x14\0", "save the table as CSV")]
        {
            assert!(read(magic).unwrap_err().contains(expected), "{expected}");
        }
    }
}
