//! Loads the TOML configuration file of a service. Parse errors name the line and the key.

use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

/// The contents of a configuration file.
pub trait ConfigFile: DeserializeOwned {
    /// Describes a conflict between values that are valid individually, if there is one.
    fn conflict(&self) -> Option<String>;
}

/// Failure to load the configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration {path}: {source}; use --config to specify another file")]
    Read {
        path: PathBuf,
        /// Cause.
        source: std::io::Error,
    },
    /// The file has a syntax error, an unknown key or an invalid value. The source names the line and key.
    #[error("invalid configuration {path}: {source}")]
    Parse {
        path: PathBuf,
        /// Line, key and cause.
        source: Box<toml::de::Error>,
    },
    /// The values are valid individually but conflict with each other.
    #[error("invalid configuration {path}: {reason}")]
    Conflict {
        path: PathBuf,
        /// A description of the conflict.
        reason: String,
    },
}

/// Reads the text of the file at `path`.
///
/// # Errors
/// [`ConfigError::Read`].
pub fn read(path: &Path) -> Result<String, ConfigError> {
    super::small_file::read_text(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })
}

/// Parses and validates the text of a file. `path` is used in error messages.
///
/// # Errors
/// [`ConfigError::Parse`] or [`ConfigError::Conflict`].
pub fn parse<T: ConfigFile>(path: &Path, text: &str) -> Result<T, ConfigError> {
    let config: T = toml::from_str(text).map_err(|error| match stray_character(text) {
        Some(reason) => ConfigError::Conflict { path: path.to_owned(), reason },
        None => ConfigError::Parse { path: path.to_owned(), source: Box::new(error) },
    })?;
    match config.conflict() {
        Some(reason) => Err(ConfigError::Conflict { path: path.to_owned(), reason }),
        None => Ok(config),
    }
}

/// Explains a syntax error whose line has a character from a web page or a word processor. The parser blames something else.
pub fn stray_character(text: &str) -> Option<String> {
    let offset = toml::from_str::<toml::Table>(text).err()?.span()?.start;
    let number = text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    // In a list, the error shows only at the next value.
    let lines = text.lines().enumerate().take(number + 1).skip(number.saturating_sub(1));
    lines.filter_map(|(number, line)| stray_in_line(number, line)).last()
}

fn stray_in_line(number: usize, line: &str) -> Option<String> {
    let before_comment = if line.contains('\r') { line } else { line.split('#').next()? };
    before_comment.chars().zip(1..).find_map(|(character, column)| {
        let (name, remedy) = match character {
            '\r' => ("a carriage return", "save the file with Unix or Windows line ends"),
            '\u{a0}' | '\u{202f}' => ("a no-break space", "replace it with an ordinary space"),
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
                ("an invisible character", "delete it")
            }
            '\u{2018}'..='\u{201f}' | '«' | '»' => ("a typographic quote", "replace it with \""),
            other if other.is_whitespace() && !other.is_ascii() => {
                ("a special space", "replace it with an ordinary one")
            }
            _ => return None,
        };
        Some(format!(
            "line {} has {name} (U+{:04X}) in column {column}: {remedy}",
            number + 1,
            u32::from(character)
        ))
    })
}

/// Checks that a service can write in a configured directory, or create it. Changes nothing.
///
/// # Errors
/// What creating a file there would fail with.
pub fn check_directory(path: &std::path::Path) -> std::io::Result<()> {
    let path = std::path::absolute(path)?;
    let existing = path.ancestors().find(|path| path.symlink_metadata().is_ok()).unwrap_or(&path);
    if !existing.is_dir() {
        return Err(std::io::Error::other(format!("{} is not a directory", existing.display())));
    }
    match rustix::fs::access(existing, rustix::fs::Access::WRITE_OK) {
        // The service may have rights that its administrator has not.
        Err(rustix::io::Errno::ACCESS) => Ok(()),
        checked => Ok(checked?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_character_that_cannot_be_seen_is_named() {
        for (text, expected) in [
            ("min = 1\r\nmax =\u{a0}2\r\n", "line 2 has a no-break space (U+00A0) in column 6"),
            ("# limits\rmin = 1\rmax = 2\r", "line 1 has a carriage return"),
            ("min = [\n1,\u{a0}\n2]", "line 2 has a no-break space"),
            ("min = “1”", "typographic quote"),
            ("min = # one\u{a0}\n", "TOML parse error"),
        ] {
            let error = parse::<Range>(Path::new("range.toml"), text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[derive(Debug, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Range {
        min: u32,
        max: u32,
    }

    impl ConfigFile for Range {
        fn conflict(&self) -> Option<String> {
            (self.min > self.max).then(|| "min is greater than max".to_owned())
        }
    }

    #[test]
    fn a_file_is_read_parsed_and_validated() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("range.toml");
        assert!(matches!(read(&path), Err(ConfigError::Read { .. })));
        let load_text = |text: &str| {
            std::fs::write(&path, text).unwrap();
            parse::<Range>(&path, &read(&path).unwrap())
        };
        assert_eq!(load_text("min = 1\nmax = 2\n").unwrap().max, 2);
        assert!(matches!(load_text("min = 3\nmax = 2\n"), Err(ConfigError::Conflict { .. })));
        let Err(ConfigError::Parse { source: error, .. }) = load_text("min = 1\nmaks = 2\n") else {
            panic!("accepted")
        };
        let error = error.to_string();
        assert!(error.contains("line 2") && error.contains("maks"), "{error}");
    }
}
