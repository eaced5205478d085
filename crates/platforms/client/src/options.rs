//! The settings of a client, from options, the environment and a file.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::ApiError;
use gemel_service::small_file;

/// How to reach the REST API. Without `--api`, the file `/etc/gemel/api.toml` supplies what the options leave out.
#[derive(Clone, Debug, Default, clap::Args, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[command(about = None, long_about = None)]
pub struct ApiOptions {
    /// Both nodes' consoles, as HOST or HOST:PORT (default: the settings in /etc/gemel/api.toml).
    #[arg(long, global = true, value_name = "NODE,…", value_delimiter = ',', env = "GEMEL_API")]
    pub api: Vec<String>,
    /// File with the API token (default: /etc/gemel/api.token).
    #[arg(long, global = true, value_name = "FILE", env = "GEMEL_TOKEN_FILE")]
    pub token_file: Option<PathBuf>,
    /// SHA-256 fingerprint of the cluster's CA, or of a single node's certificate.
    #[arg(long, global = true, value_name = "SHA256", env = "GEMEL_FINGERPRINT")]
    pub fingerprint: Option<String>,
    /// File with the certificate of the cluster's CA. Without it or a fingerprint, the system's CAs are trusted.
    #[arg(long, global = true, value_name = "FILE", env = "GEMEL_CA_FILE")]
    pub ca_file: Option<PathBuf>,
    /// Seconds for which a request is repeated while no node can answer it (default: 30).
    #[arg(long, global = true, value_name = "SECONDS", value_parser = clap::value_parser!(u16).range(1..))]
    pub timeout: Option<u16>,
    /// The protocol for disks (default: iscsi). Detach all volumes before you change it.
    #[arg(long, global = true, value_enum, ignore_case = true, env = "GEMEL_PROTOCOL")]
    pub protocol: Option<Protocol>,
    /// The addresses to use for disks, with one of each node (default: those in this host's networks).
    #[arg(long, global = true, value_name = "ADDRESS,…", value_delimiter = ',', env = "GEMEL_PORTALS")]
    pub portals: Vec<String>,
}

/// How a host reaches its disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    #[default]
    Iscsi,
    Nvme,
}

/// The complete settings.
#[derive(Clone, Debug)]
pub struct Settings {
    pub(crate) api: Vec<String>,
    pub(crate) token_file: PathBuf,
    pub(crate) fingerprint: Option<String>,
    pub(crate) ca_file: Option<PathBuf>,
    /// How long to repeat a request, or to wait for a disk.
    pub timeout_seconds: u64,
    /// The protocol for disks.
    pub protocol: Protocol,
    /// The addresses to use for disks; empty to choose them.
    pub portals: Vec<String>,
}

impl ApiOptions {
    /// Completes the options from the file and the defaults. The timeout is in seconds.
    ///
    /// # Errors
    /// If the file is needed, and is missing or invalid.
    pub fn settings(&self, default_timeout: u16) -> Result<Settings, ApiError> {
        self.settings_with(Path::new(SETTINGS_FILE), default_timeout)
    }

    fn settings_with(&self, file: &Path, default_timeout: u16) -> Result<Settings, ApiError> {
        let saved = if self.api.is_empty() { Self::read(file)? } else { Self::default() };
        let list = |given: &[String], saved: &[String]| {
            let items = if given.is_empty() { saved } else { given };
            items
                .iter()
                .flat_map(|item| item.split([',', ';', ' ']))
                .filter(|item| !item.is_empty())
                .map(str::to_owned)
                .collect()
        };
        let trust = if self.fingerprint.is_some() || self.ca_file.is_some() { self } else { &saved };
        Ok(Settings {
            api: list(&self.api, &saved.api),
            protocol: self.protocol.or(saved.protocol).unwrap_or_default(),
            portals: list(&self.portals, &saved.portals),
            fingerprint: trust.fingerprint.clone(),
            ca_file: trust.ca_file.clone(),
            timeout_seconds: self.timeout.or(saved.timeout).unwrap_or(default_timeout).max(1).into(),
            token_file: self.token_file.clone().or(saved.token_file).unwrap_or_else(|| TOKEN_FILE.into()),
        })
    }

    fn read(file: &Path) -> Result<Self, ApiError> {
        let name = file.display();
        let text = small_file::read_text(file).map_err(|error| {
            ApiError::Settings(format!(
                "name both nodes with --api, or in {name}, which cannot be read: {error}"
            ))
        })?;
        toml::from_str(&text).map_err(|error| {
            let reason = gemel_service::config::stray_character(&text).unwrap_or_else(|| error.to_string());
            ApiError::Settings(format!("{name} is invalid: {reason}"))
        })
    }
}

/// The usual default of `--timeout`.
pub const TIMEOUT_SECONDS: u16 = 30;
const SETTINGS_FILE: &str = "/etc/gemel/api.toml";
const TOKEN_FILE: &str = "/etc/gemel/api.token";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_applies_only_to_the_nodes_that_it_names() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "api = [\"a, b\"]\r\nfingerprint = \"ab\"\r\ntoken_file = \"/t\"\r\n").unwrap();
        let saved = ApiOptions::default().settings_with(file.path(), 30).unwrap();
        assert_eq!((saved.api, saved.token_file), (vec!["a".to_owned(), "b".to_owned()], "/t".into()));
        let given = ApiOptions { api: vec!["c".to_owned()], ..Default::default() }
            .settings_with(file.path(), 30)
            .unwrap();
        assert_eq!((given.fingerprint, given.token_file), (None, TOKEN_FILE.into()));
        std::fs::write(&file, "server = \"a\"").unwrap();
        assert!(
            ApiOptions::default().settings_with(file.path(), 30).unwrap_err().to_string().contains("server")
        );
    }
}
