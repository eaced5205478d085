//! The file with the keys of an encrypted pool: `pool.key_file`.
//!
//! One key a line, as 64 hexadecimal digits; `#` begins a comment. The first one is the present key, the others are
//! former ones, which still open disks. The file is its owner's alone, and a change leaves the old contents or the new
//! ones. What is done with it by command is in `commands`, which disks are under which key in `data::encryption`.

pub mod commands;

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use gemel_disk::encrypted::cipher::DataKey;
use gemel_disk::encrypted::record::{KeyName, PoolKey, Record};
use gemel_peer::authority::write_secret;

/// The keys of a pool, the present one first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolKeys {
    present: PoolKey,
    former: Vec<PoolKey>,
}

/// Why there are no keys.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// There is no file.
    #[error(
        "there is no key file {path}: put back the copy that you keep elsewhere; for a new pool: gemeld key new {path}",
        path = .0.display()
    )]
    Missing(PathBuf),
    /// The file can't be read or written.
    #[error("cannot use the key file {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
    /// Others may read it.
    #[error(
        "others may read the key file {path}: chmod 600 {path}; a stick with FAT, which has no modes, is mounted with the \
         option umask=077",
        path = .0.display()
    )]
    Open(PathBuf),
    /// There is something else in it.
    #[error("the key file {}: {reason}", path.display())]
    Contents {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// There are no random bytes.
    #[error("the system gives no random bytes: {0}")]
    Random(getrandom::Error),
}

impl PoolKeys {
    /// Keys of which there is one, and it is new.
    pub fn generate() -> Result<Self, KeyFileError> {
        Ok(Self { present: new_key()?, former: Vec::new() })
    }

    /// Reads and checks a file.
    pub fn load(path: &Path) -> Result<Self, KeyFileError> {
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::NotFound => KeyFileError::Missing(path.to_owned()),
            _ => KeyFileError::File { path: path.to_owned(), source },
        };
        let mode = std::fs::metadata(path).map_err(failed)?.permissions().mode();
        if mode & OTHERS != 0 {
            return Err(KeyFileError::Open(path.to_owned()));
        }
        let text = Zeroizing::new(std::fs::read_to_string(path).map_err(failed)?);
        Self::parse(&text).map_err(|reason| KeyFileError::Contents { path: path.to_owned(), reason })
    }

    /// Makes a file; one that is there is left alone.
    pub fn create(&self, path: &Path) -> Result<(), KeyFileError> {
        let written = || -> io::Result<()> {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
            file.write_all(self.text().as_bytes())?;
            file.sync_all()?;
            let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
            File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
        };
        written().map_err(|source| KeyFileError::File { path: path.to_owned(), source })
    }

    /// Replaces a file, where a link leads to it at its own place.
    pub fn save(&self, path: &Path) -> Result<(), KeyFileError> {
        let target = match std::fs::canonicalize(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(path.to_owned()),
            found => found.map_err(|source| KeyFileError::File { path: path.to_owned(), source }),
        };
        write_secret(&target?, &self.text()).map_err(|error| KeyFileError::File {
            path: path.to_owned(),
            source: io::Error::other(error.to_string()),
        })
    }

    /// The key under which disks are to be.
    #[must_use]
    pub fn present(&self) -> &PoolKey {
        &self.present
    }

    /// Whether there are keys that only open disks.
    #[must_use]
    pub fn has_former(&self) -> bool {
        !self.former.is_empty()
    }

    /// The same with a new key in front.
    pub fn changed(&self) -> Result<Self, KeyFileError> {
        let former = std::iter::once(&self.present).chain(&self.former).cloned().collect();
        Ok(Self { present: new_key()?, former })
    }

    /// The present key alone.
    #[must_use]
    pub fn without_former(&self) -> Self {
        Self { present: self.present.clone(), former: Vec::new() }
    }

    /// The key of a disk; none when its record is under a key that is not here, or was changed by somebody.
    #[must_use]
    pub fn open(&self, record: &Record) -> Option<DataKey> {
        self.all().find_map(|key| record.unwrap(key))
    }

    /// What the keys are called, the present one first.
    #[must_use]
    pub fn names(&self) -> Vec<KeyName> {
        self.all().map(PoolKey::name).collect()
    }

    fn all(&self) -> impl Iterator<Item = &PoolKey> {
        std::iter::once(&self.present).chain(&self.former)
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.split('#').next().unwrap_or_default().trim();
            if !line.is_empty() {
                let key = parse_key(line);
                keys.push(key.ok_or_else(|| format!("line {number} is no key of 64 hexadecimal digits"))?);
            }
        }
        if keys.is_empty() {
            return Err("there is no key in it".to_owned());
        }
        let present = keys.remove(0);
        Ok(Self { present, former: keys })
    }

    fn text(&self) -> Zeroizing<String> {
        // Enough from the start: what grows leaves copies behind.
        let mut text =
            Zeroizing::new(String::with_capacity(HEAD.len() + (1 + self.former.len()) * LINE_BYTES));
        text.push_str(HEAD);
        for key in self.all() {
            key.secret().iter().for_each(|byte| _ = write!(text, "{byte:02x}"));
            _ = writeln!(text, " # {}", key.name());
        }
        text
    }
}

fn new_key() -> Result<PoolKey, KeyFileError> {
    let mut secret = Zeroizing::new([0; 32]);
    getrandom::fill(&mut *secret).map_err(KeyFileError::Random)?;
    Ok(PoolKey::new(*secret))
}

fn parse_key(digits: &str) -> Option<PoolKey> {
    let (pairs, odd) = digits.as_bytes().as_chunks::<2>();
    let mut secret = Zeroizing::new([0; 32]);
    if !odd.is_empty() || pairs.len() != secret.len() {
        return None;
    }
    let digit = |digit: u8| char::from(digit).to_digit(16);
    for (byte, [high, low]) in secret.iter_mut().zip(pairs) {
        *byte = u8::try_from(digit(*high)? << 4 | digit(*low)?).ok()?;
    }
    Some(PoolKey::new(*secret))
}

/// Bits of a mode that are none of the owner's.
const OTHERS: u32 = 0o077;
const LINE_BYTES: usize = 64 + 3 + 16 + 1;
const HEAD: &str = "# Keys of a gemel pool, the present one first. Without this file the pool's data is lost: keep a copy elsewhere.\n";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_gives_back_its_keys_in_their_order() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("pool.key");
        assert!(matches!(PoolKeys::load(&path), Err(KeyFileError::Missing(_))));
        let first = PoolKeys::generate().unwrap();
        first.save(&path).unwrap();
        assert_eq!(PoolKeys::load(&path).unwrap(), first);
        let second = first.changed().unwrap();
        second.save(&path).unwrap();
        assert_eq!(PoolKeys::load(&path).unwrap(), second);
        assert_eq!(second.names()[1], first.present().name());
        assert_eq!(second.without_former().names(), [second.present().name()]);
        assert!(second.text().len() <= HEAD.len() + 2 * LINE_BYTES, "it never grew");
    }

    #[test]
    fn a_file_behind_a_link_is_replaced_where_it_is() {
        let place = tempfile::tempdir().unwrap();
        let (stick, link) = (place.path().join("stick"), place.path().join("pool.key"));
        std::fs::create_dir(&stick).unwrap();
        std::os::unix::fs::symlink("stick/pool.key", &link).unwrap();
        let first = PoolKeys::generate().unwrap();
        first.create(&stick.join("pool.key")).unwrap();
        let second = first.changed().unwrap();
        second.save(&link).unwrap();
        assert_eq!(PoolKeys::load(&stick.join("pool.key")).unwrap(), second);
        assert!(std::fs::symlink_metadata(&link).unwrap().is_symlink());
    }

    #[test]
    fn a_file_that_others_may_read_is_refused_with_what_to_type() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("pool.key");
        PoolKeys::generate().unwrap().create(&path).unwrap();
        assert!(PoolKeys::generate().unwrap().create(&path).is_err(), "it is there already");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
        let refused = PoolKeys::load(&path).unwrap_err().to_string();
        assert!(refused.contains(&format!("chmod 600 {}", path.display())), "{refused}");
    }

    #[test]
    fn other_contents_are_refused_without_showing_them() {
        let line = "12".repeat(32);
        assert!(PoolKeys::parse(&format!("\n# a comment\n  {line}  # its name\n")).is_ok());
        for text in ["", "# only words\n", "0123", &"g".repeat(64), &format!("{line}\n{line}00")] {
            let refused = PoolKeys::parse(text).unwrap_err();
            assert!(!refused.contains("0123") && !refused.contains("1212"), "{refused}");
        }
    }
}
