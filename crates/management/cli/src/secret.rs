//! The secret in a line of a file, as editors and shells save it.

use super::error::CliError;
use gemel_service::terminal;

/// The secret in `line`, the first line of `source`. Whitespace around it is invisible in the file, and nobody would
/// type it on the host, so it is dropped with a warning.
pub fn in_line(line: &str, source: &str) -> Result<String, CliError> {
    let line = line.trim_start_matches('\u{feff}').split(['\r', '\n']).next().unwrap_or_default();
    let secret = line.trim_matches(|c: char| c.is_whitespace() || ZERO_WIDTH.contains(&c));
    if secret.is_empty() {
        return Err(CliError::Usage(format!(
            "the first line of {source} is empty: it must contain the secret"
        )));
    }
    if secret.contains('\0') {
        return Err(CliError::Usage(format!("{source} is not plain text: save it as UTF-8")));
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
    fn a_blank_line_and_utf_16_are_refused() {
        for (line, cause) in [("", "is empty"), ("\u{feff} \t\r\n", "is empty"), ("k\0e\0y\0\n", "UTF-8")] {
            assert!(in_line(line, "file").unwrap_err().to_string().contains(cause), "{line:?}");
        }
    }
}
