//! Splits command lines into words, and renders replies as one line.

use protocol::Spliced;

/// The words of a command line.
pub fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let (word, after) = match rest.strip_prefix('\'') {
            Some(quoted) => quoted.split_once('\'').expect("a closing quote"),
            None => rest.split_once(' ').unwrap_or((rest, "")),
        };
        words.push(word.to_owned());
        rest = after.trim_start();
    }
    words
}

/// A reply with its large values spliced in.
pub fn on_the_wire(bytes: &[u8], splices: &[Spliced]) -> Vec<u8> {
    let (mut wire, mut from) = (Vec::new(), 0);
    for spliced in splices {
        wire.extend_from_slice(&bytes[from..spliced.at]);
        wire.extend_from_slice(&spliced.value);
        from = spliced.at;
    }
    wire.extend_from_slice(&bytes[from..]);
    wire
}

/// Renders all elements of a reply, separated by spaces.
pub fn render(mut wire: &[u8]) -> String {
    let mut text = String::new();
    while !wire.is_empty() {
        if !text.is_empty() {
            text.push(' ');
        }
        wire = render_one(wire, &mut text);
    }
    text
}

fn render_one<'a>(wire: &'a [u8], text: &mut String) -> &'a [u8] {
    let end = wire.windows(2).position(|pair| pair == b"\r\n").expect("a line");
    let (line, rest) = (std::str::from_utf8(&wire[..end]).expect("text"), &wire[end + 2..]);
    let (kind, value) = line.split_at(1);
    match kind {
        "+" | "-" | ":" | "," | "#" => text.push_str(line),
        "_" => text.push_str("null"),
        "$" | "*" if value == "-1" => text.push_str("nil"),
        "$" | "=" => return render_bulk(value, rest, text),
        "*" | ">" => return render_many(value, 1, ["[", "]"], rest, text),
        "%" => return render_many(value, 2, ["{", "}"], rest, text),
        "~" => return render_many(value, 1, ["<", ">"], rest, text),
        _ => panic!("unknown reply type {line}"),
    }
    rest
}

fn render_bulk<'a>(length: &str, rest: &'a [u8], text: &mut String) -> &'a [u8] {
    let length: usize = length.parse().expect("a length");
    assert_eq!(&rest[length..length + 2], b"\r\n");
    text.push('\'');
    text.push_str(&String::from_utf8_lossy(&rest[..length]));
    text.push('\'');
    &rest[length + 2..]
}

fn render_many<'a>(
    count: &str,
    elements_each: usize,
    [open, close]: [&str; 2],
    mut rest: &'a [u8],
    text: &mut String,
) -> &'a [u8] {
    text.push_str(open);
    for i in 0..count.parse::<usize>().expect("a count") * elements_each {
        if i > 0 {
            text.push(' ');
        }
        rest = render_one(rest, text);
    }
    text.push_str(close);
    rest
}
