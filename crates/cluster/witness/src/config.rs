//! The configuration of `gemel-witness`, `/etc/gemel/witness.toml`. `deploy/witness.toml` documents its keys.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_peer::settings::PeerSettings;
pub use gemel_service::config::ConfigError;
use gemel_service::config::ConfigFile;

/// Default path of the configuration file.
pub(crate) const DEFAULT_PATH: &str = "/etc/gemel/witness.toml";

/// The whole configuration.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Name of the witness.
    pub name: NodeName,
    /// Directory of the Raft log.
    #[serde(default = "default_state_dir")]
    pub state_dir: PathBuf,
    /// Addresses and credentials for connecting to the nodes.
    pub pair: PeerSettings,
}

impl Config {
    /// Reads and validates the file at `path`.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::parse(path, &gemel_service::config::read(path)?)
    }

    /// Parses and validates `text`. `path` is used in error messages.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        gemel_service::config::parse(path, text)
    }
}

impl ConfigFile for Config {
    fn conflict(&self) -> Option<String> {
        self.pair.conflict(&self.name, SeatKind::Witness).map(|reason| format!("pair: {reason}"))
    }
}

fn default_state_dir() -> PathBuf {
    PathBuf::from("/var/lib/gemel-witness")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Config, String> {
        Config::parse(Path::new("witness.toml"), text).map_err(|error| error.to_string())
    }

    #[test]
    fn the_documented_example_is_a_configuration() {
        let example = include_str!("../../../../deploy/witness.toml");
        let config = parse(example).unwrap();
        assert_eq!(config.state_dir, default_state_dir());
        assert_eq!((config.name.as_str(), config.pair.peers.len()), ("w", 2));
        let cases = [
            (example.replace("name = \"w\"", "name = \"a\""), "same name"),
            (example.replace("name = \"w\"", "nam = \"w\""), "line"),
            (format!("{example}colour = 1\n"), "unknown field"),
            (format!("{example}witness = true\n"), "two nodes and one witness"),
            (example.replace("listen = [\"192.0.2.3:3261\"]", "listen = []"), "listen is empty"),
        ];
        for (text, what) in cases {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(what), "{error}");
        }
    }
}
