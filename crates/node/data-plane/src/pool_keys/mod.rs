//! The key file of an encrypted pool: `pool.key_file`.
//!
//! Each line holds one key as 64 hexadecimal digits, and `#` starts a comment. The first key is the current one; the
//! others are old keys that can still unlock disks. Only the owner may access the file, and it is replaced atomically.
//! `commands` has the key commands, and `data::encryption` tracks which disk uses which key.
#![expect(clippy::disallowed_methods, reason = "the data plane loads keys through `blocking::run`")]

pub mod commands;

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use gemel_disk::encrypted::cipher::DataKey;
use gemel_disk::encrypted::record::{KeyName, PoolKey, Record};
use gemel_message::{Message, ToMessage, message};
use gemel_peer::authority::write_secret;

/// The keys of a pool, the current one first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolKeys {
    present: PoolKey,
    former: Vec<PoolKey>,
}

/// Why a key file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum KeyFileError {
    /// There is no file.
    Missing(PathBuf),
    /// The file can't be read or written.
    File {
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
    /// Other users may access the file.
    Open(PathBuf),
    /// The file has invalid contents.
    Contents {
        path: PathBuf,
        /// What is wrong.
        reason: Message,
    },
    /// The system's random number generator failed.
    Random(getrandom::Error),
}

impl ToMessage for KeyFileError {
    fn to_message(&self) -> Message {
        match self {
            Self::Missing(path) => message!("key-file-missing", path = path.display()),
            Self::File { path, source } => {
                message!("key-file-io-error", path = path.display(), error = source)
            }
            Self::Open(path) => message!("key-file-permissions", path = path.display()),
            Self::Contents { path, reason } => {
                message!("key-file-invalid", path = path.display(), reason)
            }
            Self::Random(error) => message!("pool-no-random-bytes", error),
        }
    }
}

impl PoolKeys {
    /// Generates a single new key.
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
        let text = Zeroizing::new(gemel_service::small_file::read_text(path).map_err(failed)?);
        Self::parse(&text).map_err(|reason| KeyFileError::Contents { path: path.to_owned(), reason })
    }

    /// Creates a key file. Fails if it exists.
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

    /// Replaces a key file. If `path` is a symbolic link, replaces its target.
    pub(crate) fn save(&self, path: &Path) -> Result<(), KeyFileError> {
        let target = match std::fs::canonicalize(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(path.to_owned()),
            found => found.map_err(|source| KeyFileError::File { path: path.to_owned(), source }),
        };
        write_secret(&target?, &self.text()).map_err(|error| KeyFileError::File {
            path: path.to_owned(),
            source: io::Error::other(error.to_string()),
        })
    }

    /// The current key, which all disks should use.
    pub fn present(&self) -> &PoolKey {
        &self.present
    }

    /// Whether there are old keys.
    pub(crate) fn has_former(&self) -> bool {
        !self.former.is_empty()
    }

    /// These keys, with a new current key.
    pub fn changed(&self) -> Result<Self, KeyFileError> {
        let former = std::iter::once(&self.present).chain(&self.former).cloned().collect();
        Ok(Self { present: new_key()?, former })
    }

    /// Only the current key.
    pub(crate) fn without_former(&self) -> Self {
        Self { present: self.present.clone(), former: Vec::new() }
    }

    /// The data key of a disk; `None` if its header uses an unknown key or has been tampered with.
    pub fn open(&self, record: &Record) -> Option<DataKey> {
        self.all().find_map(|key| record.unwrap(key))
    }

    /// The names of the keys, the current one first.
    pub fn names(&self) -> Vec<KeyName> {
        self.all().map(PoolKey::name).collect()
    }

    fn all(&self) -> impl Iterator<Item = &PoolKey> {
        std::iter::once(&self.present).chain(&self.former)
    }

    fn parse(text: &str) -> Result<Self, Message> {
        let mut keys = Vec::new();
        for (number, line) in (1usize..).zip(text.lines()) {
            let line = line.split('#').next().unwrap_or_default().trim();
            if !line.is_empty() {
                let key = parse_key(line);
                keys.push(key.ok_or_else(|| message!("key-file-bad-line", number))?);
            }
        }
        if keys.is_empty() {
            return Err(message!("key-file-empty"));
        }
        let present = keys.remove(0);
        Ok(Self { present, former: keys })
    }

    fn text(&self) -> Zeroizing<String> {
        // Allocate the full size at once: a reallocation would leave copies of keys in memory.
        let mut text =
            Zeroizing::new(String::with_capacity(HEAD.len() + (1 + self.former.len()) * LINE_BYTES));
        text.push_str(HEAD);
        for key in self.all() {
            let mut digits = Zeroizing::new([0u8; 64]);
            hex::encode_to_slice(key.secret(), digits.as_mut_slice()).expect("a key has 64 digits");
            text.extend(digits.iter().copied().map(char::from));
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
    let mut secret = Zeroizing::new([0u8; 32]);
    hex::decode_to_slice(digits, secret.as_mut_slice()).ok()?;
    Some(PoolKey::new(*secret))
}

/// The permission bits for group and others.
const OTHERS: u32 = 0o077;
const LINE_BYTES: usize = 64 + 3 + 16 + 1;
const HEAD: &str = "# Keys of a gemel pool, the current one first. Without this file the pool's data is lost: keep a backup elsewhere.\n";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_keeps_the_order_of_its_keys() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("pool.key");
        assert!(matches!(PoolKeys::load(&path), Err(KeyFileError::Missing(_))));
        let first = PoolKeys::generate().unwrap();
        first.save(&path).unwrap();
        assert_eq!(PoolKeys::load(&path).unwrap(), first);
        let second = first.changed().unwrap();
        second.save(&path).unwrap();
        assert_eq!(PoolKeys::load(&path).unwrap(), second);
        let from_notepad = format!("\u{feff}{}", second.text().replace('\n', " \r\n"));
        std::fs::write(&path, from_notepad).unwrap();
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
    fn a_key_file_with_open_permissions_is_rejected_with_a_fix() {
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
