//! Libraries of functions, one behind the other, as FUNCTION DUMP answers them: a mark and the text of each.

use super::opcode;
use super::output::Output;
use super::reader::Reader;

/// The format's version in which libraries exist as they are written here.
pub const LIBRARY_VERSION: u16 = 10;

/// Appends a library.
pub fn write_library(code: &[u8], into: &mut Vec<u8>) {
    into.push(opcode::LIBRARY);
    Output::new(into).string(code);
}

/// The texts of all libraries; `None` if something else is there.
pub fn read_libraries(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut reader, mut libraries) = (Reader::new(bytes), Vec::new());
    while !reader.is_empty() {
        if reader.take()? != [opcode::LIBRARY] {
            return None;
        }
        libraries.push(reader.string()?.into_owned());
    }
    Some(libraries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_come_back() {
        let texts = [b"#!lua name=a\n".to_vec(), vec![b'x'; 100_000]];
        let mut bytes = Vec::new();
        texts.iter().for_each(|text| write_library(text, &mut bytes));
        assert_eq!(read_libraries(&bytes).as_deref(), Some(&texts[..]));
        for cut in [1, 5, 20, bytes.len() - 1] {
            assert_eq!(read_libraries(&bytes[..cut]), None, "cut at {cut}");
        }
        assert_eq!(read_libraries(b"\x00\x01a"), None);
    }
}
