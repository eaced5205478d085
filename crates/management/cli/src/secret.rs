//! The secret in a line of a file, as editors and shells save it.

use super::error::CliError;
use gemel_service::terminal;

/// The secret in `line`, the first line of `source`. Whitespace around it is invisible in the file, and nobody would
/// type it on the host, so it is dropped with a warning.
pub(crate) fn in_line(line: &str, source: &str) -> Result<String, CliError> {
    let line = line.split(['\r', '\n']).next().unwrap_or_default();
    let secret = line.trim_matches(|c: char| c.is_whitespace() || ZERO_WIDTH.contains(&c));
    if secret.is_empty() {
        return Err(CliError::Usage(format!(
            "the first line of {source} is empty: it must contain the secret"
        )));
    }
    if secret != line {
        terminal::notice(&format!("warning: the whitespace around the secret in {source} is not part of it"));
    }
    Ok(secret.to_owned())
}

/// Spaces that come along from web pages and documents, and that Unicode does not count as whitespace.
const ZERO_WIDTH: [char; 3] = ['\u{200b}', '\u{2060}', '\u{feff}'];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_surrounds_a_secret_is_dropped() {
        for line in [
            "two words",
            "two words\r\n",
            "two words\rnext line\r",
            "two words \r\n",
            "\t two words\t\n",
            "\u{feff}two words\n",
            "\u{200b}two words\u{a0}\n",
        ] {
            assert_eq!(in_line(line, "file").unwrap(), "two words", "{line:?}");
        }
    }

    #[test]
    fn a_blank_line_is_refused() {
        for line in ["", "\u{200b} \t\r\n"] {
            assert!(in_line(line, "file").unwrap_err().to_string().contains("is empty"), "{line:?}");
        }
    }

    #[test]
    fn a_file_in_an_unknown_encoding_is_refused_by_name_and_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            crate::commands::read_secret(Some(file.path())).map_err(|error| error.to_string())
        };
        assert_eq!(read(b"\xff\xfek\0e\0y\0\r\0\n\0").unwrap(), "key");
        assert_eq!(read(b"\xef\xbb\xbfkey\r\nnot the cl\xe9").unwrap(), "key");
        for bytes in [&b"k\0e\0y\0\n\0"[..], b"cl\xe9\n"] {
            let error = read(bytes).unwrap_err();
            assert!(error.contains(&format!("{}: line 1 is not UTF-8", file.path().display())), "{error}");
        }
    }
}
