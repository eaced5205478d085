//! The console's TLS certificate. A custom certificate is reloaded when its files change, and raises a warning before it
//! expires. Without one, the node generates its own (`own_certificate`) and renews it well before expiry.
//!
//! Files that cannot be used are a [last error](gemel_node::last_errors). The console then keeps its certificate, or starts with a substitute.

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant, SystemTime};

use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use sha2::{Digest, Sha256};

use super::generated_certificate::{GeneratedCertificate, host, is_plain, last_day};
use gemel_message::{Message, ToMessage, message};
use gemel_node::config::Config;
use gemel_node::event_log::EventReporter;
use gemel_node::last_errors::Attempt;
use gemel_peer::authority::self_signed;

/// How often the files are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The same for a generated certificate.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The subject of its faults.
const SETTING: &str = "console.certificate";
/// How long before a custom certificate expires the warning starts, and how often it is repeated.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(21 * 24 * 3600);
const WARNING_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);

/// The certificate in use.
#[derive(Debug)]
pub struct Certificate {
    certificate: PathBuf,
    key: PathBuf,
    /// The generated certificate; `None` if a custom one is configured.
    own: Option<GeneratedCertificate>,
    // A lock because connections are made by tasks that may move between threads; held for copies only.
    now: RwLock<Arc<CertifiedKey>>,
}

/// Why the certificate cannot be loaded. The text says what to do.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct CertificateError(pub(super) PathBuf, pub(super) Message);

impl ToMessage for CertificateError {
    fn to_message(&self) -> Message {
        let Self(path, reason) = self;
        message!("console-certificate-unusable", path = path.display(), reason)
    }
}

impl Certificate {
    /// The certificate of a node's console.
    ///
    /// # Errors
    /// [`CertificateError`].
    pub fn open(config: &Config) -> Result<Arc<Self>, CertificateError> {
        let (certificate, key, own) = sources(config);
        if let Some(own) = &own
            && let Err(error) = own.find_authority()
        {
            tracing::warn!(%error, "the cluster's CA cannot issue the console certificate");
        }
        let made = own.as_ref().map_or(Ok(()), |generated| generated.keep(&certificate, &key));
        let now = match (made, read(&certificate, &key)) {
            (Err(error), Ok(old)) => {
                // A full disk must not keep the node from starting.
                tracing::warn!(%error, "the console's certificate cannot be renewed");
                old
            }
            (made, now) => made.and(now)?,
        };
        let now = RwLock::new(Arc::new(now));
        Ok(Arc::new(Self { certificate, key, own, now }))
    }

    /// The TLS configuration that uses this certificate.
    ///
    /// # Errors
    /// [`CertificateError`].
    pub fn server(self: &Arc<Self>) -> Result<Arc<ServerConfig>, CertificateError> {
        server(self.clone()).map_err(|error| self.error(Message::plain(error)))
    }

    /// The CA certificate for clients to trust, if the cluster's CA issued this certificate.
    pub(crate) fn authority_pem(&self) -> Option<&str> {
        self.own.as_ref()?.authority_pem()
    }

    /// Reloads the certificate when it changes, and reports its faults. Never returns.
    pub async fn watch(self: Arc<Self>, events: EventReporter) {
        let (mut warned_at, mut keys) = (None::<Instant>, gemel_peer::key_files::changes());
        loop {
            let this = self.clone();
            let Ok(reloaded) = tokio::task::spawn_blocking(move || this.reload()).await else { return };
            events.last_errors().set(Attempt::Use, SETTING, reloaded.err().map(|error| error.to_message()));
            let warning = self.warning(SystemTime::now());
            events.last_errors().set(Attempt::CheckExpiry, SETTING, warning.clone());
            match warning {
                None => warned_at = None,
                Some(warning) if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) => {
                    events.log_warning("certificate-expires", warning, &[]);
                    warned_at = Some(Instant::now());
                }
                Some(_) => {}
            }
            let interval = if self.own.is_some() { RENEWAL_CHECK_INTERVAL } else { CHECK_INTERVAL };
            let _ = tokio::time::timeout(interval, keys.changed()).await;
        }
    }

    /// Uses the certificate that is in the files now. After an error, the old one stays in use.
    fn reload(&self) -> Result<(), CertificateError> {
        if let Some(own) = &self.own {
            // A missing CA was logged at startup.
            let _ = own.find_authority();
            own.keep(&self.certificate, &self.key)?;
        }
        let found = read(&self.certificate, &self.key)?;
        if found.cert != self.shown().cert {
            *self.now.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(found);
            tracing::info!(path = %self.certificate.display(), "reloaded the console certificate");
        }
        Ok(())
    }

    /// The warning for a custom certificate that is not valid now, or of which any part of the chain expires soon.
    fn warning(&self, now: SystemTime) -> Option<Message> {
        let shown = self.shown();
        let valid = validity(shown.cert.first()?).filter(|_| self.own.is_none())?;
        let (path, [start, end]) =
            (self.certificate.display(), [valid.start, valid.end].map(humantime::format_rfc3339_seconds));
        if now < valid.start {
            return Some(message!("console-certificate-not-yet-valid", path, start));
        }
        if valid.end <= now + EXPIRY_WARNING_PERIOD {
            return Some(message!("console-certificate-expires", path, end));
        }
        let end = shown.cert.iter().skip(1).filter_map(validity).map(|valid| valid.end).min()?;
        let (is_near, end) = (end <= now + EXPIRY_WARNING_PERIOD, humantime::format_rfc3339_seconds(end));
        is_near.then(|| message!("console-certificate-chain-expires", path, end))
    }

    fn shown(&self) -> Arc<CertifiedKey> {
        self.now.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn error(&self, reason: Message) -> CertificateError {
        CertificateError(self.certificate.clone(), reason)
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.shown())
    }
}

/// Like [`Certificate::open`], but until unusable files are repaired, the console has the node's generated certificate, or else
/// one that is not saved.
///
/// # Errors
/// If no key can be generated.
pub fn open_or_substitute(config: &Config) -> Result<Arc<Certificate>, CertificateError> {
    Certificate::open(config).or_else(|_| {
        let mut without = config.clone();
        without.console.certificate = None;
        let substitute = Certificate::open(&without).map(|generated| generated.shown());
        let now = RwLock::new(substitute.or_else(|_| unsaved(config.node.to_string()))?);
        let (certificate, key, own) = sources(config);
        Ok(Arc::new(Certificate { certificate, key, own, now }))
    })
}

/// Checks the custom certificate, if there is one. Returns a warning about its dates.
///
/// # Errors
/// [`CertificateError`].
pub fn check(config: &Config) -> Result<Option<Message>, CertificateError> {
    let custom = config.console.certificate.is_some().then(|| Certificate::open(config)).transpose()?;
    Ok(custom.and_then(|custom| custom.warning(SystemTime::now())))
}

/// The warning for a file of CA certificates of which even the last expires soon.
pub fn authority_warning(file: &Path) -> Option<Message> {
    let pem = gemel_service::small_file::read_pem(file).ok()?;
    let end =
        CertificateDer::pem_slice_iter(&pem).filter_map(|found| Some(validity(&found.ok()?)?.end)).max()?;
    let is_near = end <= SystemTime::now() + EXPIRY_WARNING_PERIOD;
    let (path, end) = (file.display(), humantime::format_rfc3339_seconds(end));
    is_near.then(|| message!("console-authority-expires", path, end))
}

/// The files of the certificate and its key, and their generator unless they are the site's.
fn sources(config: &Config) -> (PathBuf, PathBuf, Option<GeneratedCertificate>) {
    let console = &config.console;
    match (&console.certificate, &console.key) {
        (Some(certificate), Some(key)) => (certificate.clone(), key.clone(), None),
        _ => {
            let [certificate, key] = ["console.pem", "console.key"].map(|name| config.state_dir.join(name));
            (certificate, key, Some(GeneratedCertificate::new(config)))
        }
    }
}

/// A TLS configuration with a new self-signed certificate for `address`, and the certificate's SHA-256 fingerprint.
/// The certificate is not saved.
///
/// # Errors
/// [`CertificateError`].
pub fn temporary(address: &std::net::IpAddr) -> Result<(Arc<ServerConfig>, String), CertificateError> {
    let certified = unsaved(address.to_string())?;
    let fingerprint: Vec<_> =
        Sha256::digest(&certified.cert[0]).iter().map(|byte| format!("{byte:02X}")).collect();
    let server = server(Arc::new(rustls::sign::SingleCertAndKey::from(certified)));
    Ok((
        server.map_err(|error| CertificateError(PathBuf::new(), Message::plain(error)))?,
        fingerprint.join(":"),
    ))
}

/// A new self-signed certificate for this machine and `name`.
fn unsaved(name: String) -> Result<Arc<CertifiedKey>, CertificateError> {
    let failed = |error: &dyn std::error::Error| CertificateError(PathBuf::new(), Message::plain(error));
    let names = [host(), "localhost".to_owned(), name].into_iter().filter(|name| is_plain(name));
    let (certificate, key) =
        self_signed(&names.collect::<Vec<_>>(), last_day()).map_err(|error| failed(&error))?;
    let certificate =
        CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|error| failed(&error))?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|error| failed(&error))?;
    let signing = rustls::crypto::ring::sign::any_supported_type(&key).map_err(|error| failed(&error))?;
    Ok(Arc::new(CertifiedKey::new(vec![certificate], signing)))
}

fn server(certificate: Arc<dyn ResolvesServerCert>) -> Result<Arc<ServerConfig>, rustls::Error> {
    let provider = Arc::new(gemel_service::crypto_provider());
    let versions = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let mut server = versions.with_no_client_auth().with_cert_resolver(certificate);
    server.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(server))
}

/// When a certificate is valid.
fn validity(certificate: &CertificateDer<'_>) -> Option<std::ops::Range<SystemTime>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let time =
        |seconds: i64| SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
    let validity = certificate.validity();
    Some(time(validity.not_before.timestamp())..time(validity.not_after.timestamp()))
}

/// Whether a certificate is valid now and does not expire soon.
pub(super) fn is_current(certified: &CertifiedKey) -> bool {
    let now = SystemTime::now();
    certified
        .cert
        .first()
        .and_then(validity)
        .is_some_and(|valid| valid.start <= now && now + EXPIRY_WARNING_PERIOD < valid.end)
}

/// Loads a certificate chain and its key.
pub(super) fn read(certificate: &Path, key: &Path) -> Result<CertifiedKey, CertificateError> {
    let failed =
        |path: &Path, error: &dyn std::error::Error| CertificateError(path.to_owned(), Message::plain(error));
    let pem = |path| gemel_service::small_file::read_pem(path).map_err(|error| failed(path, &error));
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem(certificate)?).collect();
    let chain = chain.map_err(|error| failed(certificate, &error))?;
    let secret = PrivateKeyDer::from_pem_slice(&pem(key)?).map_err(|error| failed(key, &error))?;
    let signing =
        rustls::crypto::ring::sign::any_supported_type(&secret).map_err(|error| failed(key, &error))?;
    let certified = CertifiedKey::new(chain, signing);
    match certified.keys_match() {
        Ok(()) | Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::Unknown)) => Ok(certified),
        Err(rustls::Error::InconsistentKeys(_)) => Err(CertificateError(
            certificate.to_owned(),
            message!("console-certificate-other-key", key = key.display()),
        )),
        Err(error) => Err(failed(certificate, &error)),
    }
}

/// The URLs of the console, for display.
pub fn addresses(config: &Config) -> Vec<String> {
    let scheme = if config.console.tls { "https" } else { "http" };
    let host = host();
    let shown = config.console.listen.iter().map(|address| match address.ip().is_unspecified() {
        true => format!("{scheme}://{host}:{}", address.port()),
        false => format!("{scheme}://{address}"),
    });
    shown.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The configuration of a single node with this state directory.
    fn config(state_dir: &Path) -> Config {
        let text = format!(
            "node = \"a\"\ncluster = \"demo\"\nstate_dir = {state_dir:?}\n[pool]\ndisks = [\"/dev/x\"]\n"
        );
        Config::parse(Path::new("gemeld.toml"), &text).unwrap()
    }

    #[test]
    fn a_full_disk_keeps_no_node_from_starting() {
        let place = tempfile::tempdir().unwrap();
        let config = config(place.path());
        let first = Certificate::open(&config).unwrap();
        let old = SystemTime::now() - Duration::from_secs(370 * 24 * 3600);
        let file = std::fs::File::options().write(true).open(&first.certificate).unwrap();
        file.set_modified(old).unwrap();
        // Where the next key would be written.
        let in_the_way = place.path().join("console.key.new");
        std::fs::create_dir(&in_the_way).unwrap();
        assert_eq!(Certificate::open(&config).unwrap().shown().cert, first.shown().cert);
        std::fs::remove_dir(&in_the_way).unwrap();
        assert_ne!(Certificate::open(&config).unwrap().shown().cert, first.shown().cert);
        std::fs::create_dir(&in_the_way).unwrap();
        std::fs::remove_file(&first.key).unwrap();
        assert!(Certificate::open(&config).is_err(), "there is no certificate to fall back on");
        let substitute = open_or_substitute(&config).unwrap();
        assert!(is_current(&substitute.shown()) && substitute.reload().is_err());
    }

    #[test]
    fn a_custom_certificate_is_reloaded_and_warns_before_expiry() {
        let place = tempfile::tempdir().unwrap();
        let (certificate, key) = (place.path().join("site.pem"), place.path().join("site.key"));
        let [old, new] = [2030, 2031].map(|year| self_signed(&["a".to_owned()], (year, 1, 1)).unwrap());
        std::fs::write(&certificate, &old.0).unwrap();
        std::fs::write(&key, &old.1).unwrap();
        let now = RwLock::new(Arc::new(read(&certificate, &key).unwrap()));
        let site = Certificate { certificate, key, own: None, now };
        let is_shown =
            |pem: &str| site.shown().cert[0] == CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        std::fs::write(&site.certificate, &new.0).unwrap();
        assert!(site.reload().is_err());
        assert!(is_shown(&old.0), "the new one has no key yet");
        std::fs::write(&site.key, &new.1).unwrap();
        site.reload().unwrap();
        assert!(is_shown(&new.0));

        let end = humantime::parse_rfc3339("2031-01-01T00:00:00Z").unwrap();
        assert_eq!(site.warning(end - EXPIRY_WARNING_PERIOD - Duration::from_secs(1)), None);
        assert!(site.warning(end - EXPIRY_WARNING_PERIOD).unwrap().contains("until 2031-01-01"));
        std::fs::write(&site.certificate, [new.0.as_str(), &old.0].concat()).unwrap();
        site.reload().unwrap();
        let issuer_end = humantime::parse_rfc3339("2030-01-01T00:00:00Z").unwrap();
        assert!(site.warning(issuer_end).unwrap().contains("until 2030-01-01"));
        // The node renews a generated certificate automatically.
        assert_eq!(
            Certificate { own: Some(GeneratedCertificate::new(&config(place.path()))), ..site }.warning(end),
            None
        );
    }
}
