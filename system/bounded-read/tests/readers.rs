//! Each reader at its limit, one byte beyond it, and on endless input.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::io::{self, BufReader, ErrorKind};

use bounded_read::{
    Limit, decode_text, drain, excerpt, read, read_from, read_line, read_text, read_to_string,
};

const FOUR: Limit = Limit::new("a word", 4);

#[test]
fn a_file_is_read_up_to_the_limit_and_refused_above_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for size in [0, 4, 5, 3 << 30] {
        file.as_file().set_len(size).unwrap();
        match read(&file, FOUR) {
            Ok(bytes) => assert!(size <= 4 && bytes.len() as u64 == size),
            Err(error) => assert!(size > 4 && error.kind() == ErrorKind::FileTooLarge),
        }
    }
}

#[test]
fn endless_input_is_refused() {
    for error in [
        read("/dev/zero", FOUR).unwrap_err(),
        read_from(io::repeat(b'a'), FOUR).unwrap_err(),
        read_line(&mut BufReader::new(io::repeat(b'a')), FOUR).unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
    }
}

#[test]
fn read_line_applies_the_size_limit_to_each_line_and_refuses_a_longer_one() {
    let mut input = &b"abc\n\nlast"[..];
    let lines: Vec<_> = std::iter::from_fn(|| read_line(&mut input, FOUR).unwrap()).collect();
    assert_eq!(lines, [&b"abc\n"[..], b"\n", b"last"]);
    assert!(read_line(&mut &b"abcd\n"[..], FOUR).is_err());
}

#[test]
fn drain_keeps_bytes_up_to_the_limit_and_consumes_the_rest() {
    let mut input = &b"abcdefgh"[..];
    assert_eq!(drain(&mut input, FOUR), b"abcd");
    assert!(input.is_empty());
}

#[test]
fn utf8_and_utf16_with_bom_and_crlf_are_read_as_the_same_text() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let windows = "\u{feff}caf\u{e9}\r\nb\r\n";
    for bytes in [
        Vec::from(windows),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ] {
        std::fs::write(&file, bytes).unwrap();
        assert_eq!(read_text(&file, Limit::CONFIG).unwrap(), "caf\u{e9}\nb\n");
    }
}

#[test]
fn decoding_leaves_line_ends_and_nul_bytes_to_the_parser() {
    let text = "a\rb\r\nc\0";
    assert_eq!(decode_text(text.into()).unwrap(), text);
}

#[test]
fn undecodable_text_is_refused_and_the_error_names_the_encoding() {
    let latin1 = b"a\ncaf\xe9\n";
    for (bytes, cause) in [
        (&latin1[..], "invalid UTF-8"),
        (b"\xff\xfea", "invalid UTF-16"),
    ] {
        let error = decode_text(bytes.to_vec()).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, latin1).unwrap();
    let error = read_to_string(&file, Limit::CONFIG).unwrap_err();
    assert!(error.to_string().contains("UTF-8 in line 2"), "{error}");
}

#[test]
fn an_excerpt_of_a_long_text_keeps_its_start_and_end() {
    let fits = "\u{e9}".repeat(800);
    assert_eq!(excerpt(&fits), fits);
    let short = excerpt(&format!("<{fits}>")).into_owned();
    assert!(short.starts_with('<') && short.ends_with('>'));
    assert_eq!(short.chars().count(), 805);
}
