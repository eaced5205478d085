//! Loads the TOML configuration file of a service.
//!
//! Parse errors name the line and the key. Each service converts a [`LoadError`] to its own error type, which adds the
//! file's path.

use std::path::Path;

use serde::de::DeserializeOwned;

/// The contents of a configuration file.
pub trait ConfigFile: DeserializeOwned {
    /// Describes a conflict between values that are valid individually, if there is one.
    fn conflict(&self) -> Option<String>;
}

/// Failure to load a configuration file.
#[derive(Debug)]
pub enum LoadError {
    /// The file cannot be read.
    Read(std::io::Error),
    /// The file has a syntax error, an unknown key or an invalid value.
    Parse(Box<toml::de::Error>),
    /// The result of [`ConfigFile::conflict`].
    Conflict(String),
}

/// Reads and validates the file at `path`.
///
/// # Errors
/// [`LoadError`].
pub fn load<T: ConfigFile>(path: &Path) -> Result<T, LoadError> {
    parse(&super::small_file::read_text(path).map_err(LoadError::Read)?)
}

/// Parses and validates the text of a file.
///
/// # Errors
/// [`LoadError::Parse`] or [`LoadError::Conflict`].
pub fn parse<T: ConfigFile>(text: &str) -> Result<T, LoadError> {
    let config: T = toml::from_str(text).map_err(|error| LoadError::Parse(Box::new(error)))?;
    match config.conflict() {
        Some(reason) => Err(LoadError::Conflict(reason)),
        None => Ok(config),
    }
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
        assert!(matches!(load::<Range>(&path), Err(LoadError::Read(_))));
        let load_text = |text: &str| {
            std::fs::write(&path, text).unwrap();
            load::<Range>(&path)
        };
        assert_eq!(load_text("min = 1\nmax = 2\n").unwrap().max, 2);
        assert!(matches!(load_text("min = 3\nmax = 2\n"), Err(LoadError::Conflict(_))));
        let Err(LoadError::Parse(error)) = load_text("min = 1\nmaks = 2\n") else { panic!("accepted") };
        let error = error.to_string();
        assert!(error.contains("line 2") && error.contains("maks"), "{error}");
    }
}
