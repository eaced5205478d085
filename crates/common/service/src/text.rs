//! Turns the bytes of a text file into text. Nothing else in the product knows about encodings.
//!
//! Text is UTF-8, unless a byte order mark says that it is UTF-16. The mark is left out, and nothing is guessed.

use std::borrow::Cow;
use std::io::{self, ErrorKind};

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// The text, where all of it matters: configuration, secrets and keys.
///
/// # Errors
/// [`ErrorKind::InvalidData`], with the first line that is not text. The caller adds the file's name.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, has_errors) = decode_with_replacement(bytes);
    let is_wrong = |character| character == '\0' || (has_errors && character == char::REPLACEMENT_CHARACTER);
    match text.lines().position(|line| line.contains(is_wrong)) {
        Some(index) => Err(io::Error::new(
            ErrorKind::InvalidData,
            format!("line {} is not UTF-8 text: save it as UTF-8", index + 1),
        )),
        None => Ok(text.into_owned()),
    }
}

/// The text, with U+FFFD for each invalid byte. For formats whose comments may be in any encoding, such as PEM and `/etc/fstab`.
/// Never write it back.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    decode_with_replacement(bytes).0
}

/// The bytes that append `text` to a file with these `contents`.
pub fn encode_after(contents: &[u8], text: &str) -> Vec<u8> {
    match Encoding::for_bom(contents) {
        Some((encoding, _)) if encoding == UTF_16LE => {
            text.encode_utf16().flat_map(u16::to_le_bytes).collect()
        }
        Some((encoding, _)) if encoding == UTF_16BE => {
            text.encode_utf16().flat_map(u16::to_be_bytes).collect()
        }
        _ => text.into(),
    }
}

fn decode_with_replacement(bytes: &[u8]) -> (Cow<'_, str>, bool) {
    let (text, _, has_errors) = UTF_8.decode(bytes);
    (text, has_errors)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_selects_the_encoding_and_is_left_out() {
        for bytes in [
            &b"\xc3\xa9\r\n"[..],
            b"\xef\xbb\xbf\xc3\xa9\r\n",
            b"\xff\xfe\xe9\0\r\0\n\0",
            b"\xfe\xff\0\xe9\0\r\0\n",
        ] {
            assert_eq!(decode(bytes).unwrap(), "é\r\n", "{bytes:?}");
            assert_eq!(decode(&[bytes, &encode_after(bytes, "à")].concat()).unwrap(), "é\r\nà", "{bytes:?}");
        }
        assert_eq!(decode("\u{fffd}".as_bytes()).unwrap(), "\u{fffd}");
    }

    #[test]
    fn the_first_line_that_is_not_text_is_named() {
        for (bytes, line) in
            [(&b"a\r\n\n# caf\xe9\n\xe9"[..], 3), (b"a\0\n\0b\0", 1), (b"\xff\xfea\0\n\0b", 2)]
        {
            let expected = format!("line {line} is not UTF-8 text: save it as UTF-8");
            assert_eq!(decode(bytes).unwrap_err().to_string(), expected);
        }
        assert_eq!(decode_lossy(b"# caf\xe9\na"), "# caf\u{fffd}\na");
    }
}
