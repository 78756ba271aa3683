//! RFC 8259, rule by rule, and random texts against `serde_json`, which is the parser of Redis.

use keyspace::Stepper;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::cbor;
use crate::meter::Meter;
use crate::text::parse;

fn normal(input: impl AsRef<[u8]>) -> Result<String, String> {
    let stepper = Stepper::at_once();
    let parsed = parse(input.as_ref(), None, &Meter::unlimited(&stepper)).map_err(|error| error.as_str().to_owned())?;
    Ok(String::from_utf8(parsed.text.into_owned()).unwrap())
}

/// Each valid text comes with its normal form, unless that is the same.
#[track_caller]
fn check(valid: &[(&str, &str)], invalid: &[&str]) {
    for (text, expected) in valid {
        assert_eq!(normal(text).as_deref(), Ok(if expected.is_empty() { *text } else { expected }), "{text}");
    }
    invalid.iter().for_each(|text| assert!(normal(text).is_err(), "{text:?}"));
}

#[test]
fn section_2_a_text_is_one_value_between_four_kinds_of_whitespace() {
    check(
        &[(" \t\n\r1 \t\n\r", "1"), (" [ 1 , { \"a\" : [ ] } ] ", "[1,{\"a\":[]}]"), ("\"text\"", "")],
        &["", " ", "1 2", "1,", "[] []", "\x0b1", "\x0c1", "\u{a0}1", "1\0", "/* */ 1", "1 // c", "\u{2028}1"],
    );
}

#[test]
fn section_3_the_literal_names_are_lower_case() {
    check(
        &[("true", ""), ("false", ""), ("null", "")],
        &["True", "FALSE", "nul", "nulll", "nil", "undefined", "t rue"],
    );
}

#[test]
fn section_4_objects() {
    let repeated = (r#"{"a":1,"b":{"c":2,"c":3},"\u0061":[{"d":4,"d":5}]}"#, r#"{"a":[{"d":5}],"b":{"c":3}}"#);
    check(
        &[("{}", ""), (r#"{"":0}"#, ""), (r#"{"b":1,"a":2}"#, ""), (r#"{"a":{"a":1},"A":2}"#, ""), repeated],
        &["{", "}", "{,}", "{a:1}", "{1:1}", "{'a':1}", r#"{"a"}"#, r#"{"a":}"#, r#"{"a" 1}"#, r#"{"a"::1}"#],
    );
    check(&[], &[r#"{"a":1,}"#, r#"{"a":1 "b":2}"#, r#"{"a":1]"#, r#"{"a":1,,"b":2}"#, "{null:1}"]);
    let members = (0..100).map(|it| format!("\"{it}\":0")).collect::<Vec<_>>().join(",");
    assert_eq!(normal(format!("{{{members},\"99\":1}}")).unwrap(), format!("{{{members}}}").replace(":0}", ":1}"));
}

#[test]
fn section_5_arrays() {
    check(
        &[("[]", ""), (r#"[1,"a",null,[[]],{}]"#, "")],
        &["[", "]", "[,]", "[1,]", "[,1]", "[1,,2]", "[1 2]", "[1:2]", "[1}"],
    );
}

#[test]
fn section_6_numbers() {
    check(&[("0", ""), ("-1", ""), ("-0", "-0.0"), ("10", ""), ("1.0", ""), ("1.50", "1.5"), ("-0.00001", "")], &[]);
    check(&[("1e2", "100.0"), ("1E+2", "100.0"), ("1e-02", "0.01"), ("0.000001", "1e-6"), ("1e-999", "0.0")], &[]);
    check(&[("-9223372036854775808", ""), ("18446744073709551615", ""), ("9007199254740993", "")], &[]);
    check(&[("18446744073709551616", "1.8446744073709552e19"), ("0.30000000000000004", "")], &[]);
    check(&[], &["01", "-01", "+1", "-", "- 1", ".5", "1.", "1.e1", "1e", "1e+", "1e1.5", "0x1", "1_0", "--1", "１"]);
    check(&[], &["NaN", "Infinity", "-Infinity", "1e999"]);
}

#[test]
fn section_7_strings() {
    check(&[(r#""""#, ""), (r#""\"\\\b\f\n\r\t""#, ""), (r#""\/""#, r#""/""#), ("\"\x7f\u{2028}é😀\"", "")], &[]);
    check(&[(r#""\u00E9\u0041""#, r#""éA""#), (r#""\uD834\udd1e""#, r#""𝄞""#), (r#""\u0000\u001f""#, "")], &[]);
    check(&[(r#""\u000A\u005C\u0022\u001F""#, r#""\n\\\"\u001f""#)], &[]);
    check(&[], &["\"", "\"a", "'a'", r#""\""#, r#""\a""#, r#""\'""#, r#""\x41""#, r#""\U0041""#, r#""\u004""#]);
    check(&[], &[r#""\u00g0""#, r#""\u+041""#, "\"\\\n\""]);
    (0..0x20u8).for_each(|control| assert!(normal([b'"', control, b'"']).is_err()));
}

#[test]
fn section_8_text_is_utf8_without_a_byte_order_mark_or_lone_surrogates() {
    for bytes in [&b"\"\xff\""[..], b"\"\xc0\x80\"", b"\"\xed\xa0\x80\"", b"\"\xe2\x82\"", b"\xef\xbb\xbf1", b"1\x00"] {
        assert!(normal(bytes).is_err(), "{bytes:?}");
    }
    check(&[], &[r#""\ud800""#, r#""\udc00""#, r#""\ud800\u0041""#, r#""\ud800\n""#, r#""\udc00\ud800""#]);
    // Characters lie across the parts in which long text is checked.
    (0..4).for_each(|shift| assert!(normal(format!("\"{}{}\"", "a".repeat(shift), "😀".repeat(5000))).is_ok()));
}

#[test]
fn section_9_limits_of_depth_and_precision() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    assert!(normal(nested(127)).is_ok() && normal(format!("0.{}", "1".repeat(1024))).is_ok());
    assert_eq!(normal(nested(1_000_000)).unwrap_err(), "recursion limit exceeded at line 1 column 128");
    assert!(normal("1".repeat(1_000_000)).unwrap_err().starts_with("number has more than 1024 digits"));
}

#[test]
fn cbor_has_the_text_that_redis_shows() {
    let stepper = Stepper::at_once();
    let text =
        |bytes: &[u8]| cbor::to_text(bytes, &Meter::unlimited(&stepper)).map(|it| String::from_utf8(it).unwrap());
    assert_eq!(
        text(b"\xa2\x61a\x83\xf4\xf6\x38\x63\x61\n\xf9\x3e\x00").unwrap(),
        r#"{"a":[false,null,-100],"\n":1.5}"#
    );
    assert_eq!(text(b"\xd8\x4d\x44\xff\xff\x00\x01").unwrap(), "[-1,256]");
    assert_eq!(text(b"\xd8\x54\x46\x66\x2e\x00\xc2\x01\x00").unwrap(), "[0.1,-3.0,6e-8]");
    assert_eq!(text(b"\xd8\x55\x44\xcd\xcc\xcc\x3d").unwrap(), "[0.1]");
    assert_eq!([&b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff"[..], b"\x01\x01", &[0x81; 999]].map(text), [None, None, None]);
}

fn token() -> impl Strategy<Value = String> {
    let tokens = [r#"[ ] { } , : " \ \u d83d de00 00e9 / n true null - 0 1 25 . e + é "a" "a": "b": [1, {"a":"#];
    prop_oneof![
        20 => proptest::sample::select(Vec::from_iter(tokens[0].split(' ').chain([" ", "\n"]))).prop_map(str::to_owned),
        1 => "-?[0-9]{1,20}(\\.[0-9]{1,18})?",
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    #[test]
    fn any_text_is_accepted_or_refused_in_the_words_of_redis(tokens in vec(token(), 0..9)) {
        let text = tokens.concat();
        match (normal(&text), serde_json::from_str::<serde_json::Value>(&text)) {
            (Ok(own), Ok(_)) => prop_assert_eq!(normal(&own), Ok(own)),
            // Redis notices an exponent that is too large before its last digit.
            (Err(own), Err(_)) if own.starts_with("number out of range") => {}
            (own, theirs) => prop_assert_eq!(own.err(), theirs.err().map(|error| error.to_string())),
        }
    }

    #[test]
    fn a_number_has_the_shortest_text_of_its_value(text in "-?(0|[1-9][0-9]{0,15})\\.0{0,7}[0-9]{1,9}") {
        prop_assert_eq!(normal(&text).unwrap(), ryu::Buffer::new().format(text.parse::<f64>().unwrap()).to_owned());
    }
}
