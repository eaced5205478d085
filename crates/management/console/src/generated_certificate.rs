//! The certificate that a node generates for its console, and renews well before it expires.
//!
//! In a cluster it is issued by the [console CA](ConsoleAuthority) that both nodes share, so a client that trusts the CA
//! trusts both consoles, also after a renewal. A single node's certificate is self-signed, and so is the first
//! certificate of a node that lacks the CA key.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use super::certificate::{CertificateError, is_current, read};
use gemel_cluster::name::ClusterName;
use gemel_cluster::state::ClusterUuid;
use gemel_message::Message;
use gemel_node::config::Config;
use gemel_node::own_addresses::expand_portals;
use gemel_peer::authority::{AuthorityError, self_signed, write_public, write_secret};
use gemel_peer::console_authority::ConsoleAuthority;
use gemel_peer::console_names;

/// The file name of the CA certificate, in the state directory and for download. Windows and Debian expect `.crt`.
pub(crate) const AUTHORITY_NAME: &str = "console-ca.crt";

/// The validity period.
const VALIDITY: Duration = Duration::from_secs(397 * 24 * 3600);
/// The age at which the certificate is renewed.
const RENEWAL_AGE: Duration = Duration::from_secs(300 * 24 * 3600);

/// The inputs for a node's generated certificate.
#[derive(Debug)]
pub struct GeneratedCertificate {
    names: Vec<String>,
    /// The cluster and its key directory; `None` for a single node.
    cluster: Option<(ClusterName, ClusterUuid, PathBuf)>,
    /// Set once the CA key has been found.
    authority: OnceLock<Box<Issuer>>,
}

/// A CA, and the one that has replaced it. The old one stays, because callers may have borrowed its certificate.
#[derive(Debug)]
struct Issuer(ConsoleAuthority, OnceLock<Box<Issuer>>);

impl GeneratedCertificate {
    /// For the console of this node. Nothing is read or written yet.
    pub fn new(config: &Config) -> Self {
        let cluster = config
            .pair
            .as_ref()
            .map(|pair| (config.cluster.clone(), pair.cluster_uuid, pair.tls_dir.clone()));
        Self { names: names(config), cluster, authority: OnceLock::new() }
    }

    /// The certificate of the issuing CA; `None` for a single node, or without the CA key.
    pub(crate) fn authority_pem(&self) -> Option<&str> {
        self.issuer().map(|issuer| issuer.0.certificate_pem())
    }

    fn issuer(&self) -> Option<&Issuer> {
        std::iter::successors(self.authority.get(), |issuer| issuer.1.get()).last().map(|issuer| &**issuer)
    }

    /// Loads the cluster's CA, if there is a cluster.
    ///
    /// # Errors
    /// If the CA's files cannot be read or belong to another cluster.
    pub(crate) fn find_authority(&self) -> Result<(), AuthorityError> {
        if let Some((name, uuid, directory)) = &self.cluster {
            let found = console_names::load_authority(directory, *uuid, name)?;
            if self.authority_pem() != Some(found.certificate_pem()) {
                let place = self.issuer().map_or(&self.authority, |issuer| &issuer.1);
                place.get_or_init(|| Box::new(Issuer(found, OnceLock::new())));
            }
        }
        Ok(())
    }

    /// Generates the certificate, unless the existing one has the right names and issuer and is not due for renewal. If
    /// the CA is missing, a certificate that it issued earlier is kept.
    ///
    /// # Errors
    /// If the certificate cannot be generated or written.
    pub fn keep(&self, certificate: &Path, key: &Path) -> Result<(), CertificateError> {
        let failed =
            |error: &dyn std::error::Error| CertificateError(certificate.to_owned(), Message::plain(error));
        let issuer = self.authority_pem().unwrap_or_default();
        let issuer_path = certificate.with_file_name(AUTHORITY_NAME);
        if !issuer.is_empty() && !std::fs::read_to_string(&issuer_path).is_ok_and(|text| text == issuer) {
            write_public(&issuer_path, issuer).map_err(|error| failed(&error))?;
        }
        let head = format!("Made by gemeld for {}\n", self.names.join(", "));
        let age = std::fs::metadata(certificate).and_then(|file| file.modified());
        let is_new = age.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < RENEWAL_AGE));
        let is_ours = std::fs::read_to_string(certificate)
            .is_ok_and(|text| text.starts_with(&head) && text.ends_with(issuer));
        // The clock may have been wrong when it was generated.
        if is_new && is_ours && read(certificate, key).is_ok_and(|found| is_current(&found)) {
            return Ok(());
        }
        let made = match self.issuer() {
            Some(Issuer(authority, _)) => authority.issue(&self.names, last_day()),
            None => self_signed(&self.names, last_day()),
        };
        let (made, made_key) = made.map_err(|error| failed(&error))?;
        write_secret(key, &made_key).map_err(|error| failed(&error))?;
        // Append the CA certificate, so that a client that trusts this file also trusts the renewed certificate.
        write_public(certificate, &format!("{head}{made}{issuer}")).map_err(|error| failed(&error))
    }
}

/// The expiry date (year, month, day) of a certificate that is generated now.
pub(crate) fn last_day() -> (i32, u8, u8) {
    let text = humantime::format_rfc3339_seconds(SystemTime::now() + VALIDITY).to_string();
    let mut parts = text[..10].split('-').map(|part| part.parse::<i32>().unwrap_or(1));
    let mut next = || parts.next().unwrap_or(1);
    (next(), u8::try_from(next()).unwrap_or(1), u8::try_from(next()).unwrap_or(1))
}

/// The subject alternative names of this node.
fn names(config: &Config) -> Vec<String> {
    let mut addresses = config.console.listen.clone();
    if let Some(pair) = &config.pair {
        addresses.extend(&pair.listen);
        // With a trusted CA, a new address causes no new browser warning, so include all addresses.
        addresses.extend(expand_portals(&config.console.listen).into_iter().map(|(address, _)| address));
    }
    addresses.extend(&config.iscsi.portals);
    let addresses = addresses.iter().map(SocketAddr::ip).chain(config.floating_addresses());
    let addresses = addresses.filter(|address| !address.is_unspecified());
    let texts = [config.node.to_string(), host(), "localhost".to_owned()];
    let mut names: Vec<String> = Vec::new();
    for name in texts.into_iter().chain(addresses.map(|address| address.to_string())) {
        if is_plain(&name) && !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// The name of this machine.
pub fn host() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// Whether the name is valid in a certificate.
pub(crate) fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    use gemel_peer::authority::Authority;
    use rustls::client::danger::ServerCertVerifier;
    use rustls_pki_types::CertificateDer;
    use rustls_pki_types::pem::PemObject;

    const CLUSTER: ClusterUuid = ClusterUuid([3; 16]);

    /// A node's certificate inputs, and the directory with its certificate and keys.
    struct Node(GeneratedCertificate, tempfile::TempDir);

    impl Node {
        fn new(names: &[&str], authority: Option<&Authority>) -> Self {
            let place = tempfile::tempdir().unwrap();
            if let Some(authority) = authority {
                authority.save(place.path()).unwrap();
            }
            let cluster = authority.map(|_| ("main".parse().unwrap(), CLUSTER, place.path().to_owned()));
            let names = names.iter().map(|name| (*name).to_owned()).collect();
            Self(GeneratedCertificate { names, cluster, authority: OnceLock::new() }, place)
        }

        /// As after a start with these names.
        fn called(self, names: &[&str]) -> Self {
            let names = names.iter().map(|name| (*name).to_owned()).collect();
            Self(GeneratedCertificate { names, authority: OnceLock::new(), ..self.0 }, self.1)
        }

        fn file(&self, name: &str) -> PathBuf {
            self.1.path().join(name)
        }

        /// The certificate file, after the node has checked it.
        fn kept(&self) -> String {
            let _ = self.0.find_authority();
            self.0.keep(&self.file("console.pem"), &self.file("console.key")).unwrap();
            std::fs::read_to_string(self.file("console.pem")).unwrap()
        }

        fn chain(&self) -> Vec<CertificateDer<'static>> {
            read(&self.file("console.pem"), &self.file("console.key")).unwrap().cert
        }

        fn grow_old(&self) {
            let old = SystemTime::now() - RENEWAL_AGE - Duration::from_secs(1);
            let file = std::fs::File::options().write(true).open(self.file("console.pem")).unwrap();
            file.set_modified(old).unwrap();
        }
    }

    /// Whether a browser that trusts only `file` accepts this chain for `name`.
    fn is_trusted(file: &str, chain: &[CertificateDer<'static>], name: &str) -> bool {
        let mut roots = rustls::RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(file.as_bytes()) {
            roots.add(certificate.unwrap()).unwrap();
        }
        let provider = Arc::new(gemel_service::crypto_provider());
        let verifier = rustls::client::WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        let (name, now) = (name.to_owned().try_into().unwrap(), rustls_pki_types::UnixTime::now());
        let verified = verifier.build().unwrap().verify_server_cert(&chain[0], &chain[1..], &name, &[], now);
        verified.is_ok()
    }

    #[test]
    fn an_own_certificate_is_made_kept_and_made_again_for_other_names() {
        let node = Node::new(&["a", "127.0.0.1"], None);
        let first = node.kept();
        assert_eq!(node.chain().len(), 1);
        assert_eq!(node.kept(), first);
        assert!(is_trusted(&first, &node.chain(), "127.0.0.1"));
        let node = node.called(&["a", "192.0.2.1"]);
        let second = node.kept();
        assert_ne!(second, first);
        node.grow_old();
        let third = node.kept();
        assert_ne!(third, second);
        // A key that does not match the certificate.
        std::fs::write(node.file("console.key"), self_signed(&["x".to_owned()], last_day()).unwrap().1)
            .unwrap();
        assert!(read(&node.file("console.pem"), &node.file("console.key")).is_err());
        assert_ne!(node.kept(), third, "the node begins with a new one");
        assert!(read(&node.file("console.pem"), &node.file("none")).is_err());
    }

    #[test]
    fn the_ca_of_one_node_also_validates_the_other() {
        let authority = Authority::create(CLUSTER).unwrap();
        let names = [["a", "storage-a.example.org", "192.0.2.1"], ["b", "2001:db8::2", "192.0.2.2"]];
        let [a, b] = names.map(|names| Node::new(&names, Some(&authority)));
        let (of_a, of_b) = (a.kept(), b.kept());
        let known = std::fs::read_to_string(a.file(AUTHORITY_NAME)).unwrap();
        assert_eq!(std::fs::read_to_string(b.file(AUTHORITY_NAME)).unwrap(), known);
        assert_eq!(b.0.authority_pem(), Some(&*known));
        for (node, names) in [(&a, names[0]), (&b, names[1])] {
            assert!(names.iter().all(|name| is_trusted(&known, &node.chain(), name)));
        }
        assert!(!is_trusted(&known, &b.chain(), "192.0.2.1"), "that is the other one's address");
        let other = Node::new(&names[1], Some(&Authority::create(CLUSTER).unwrap()));
        other.kept();
        assert!(!is_trusted(&known, &other.chain(), "b"), "another cluster, if of the same name");

        // A script that trusts one node's certificate file also trusts the renewed certificate and the other node.
        b.grow_old();
        assert_ne!(b.kept(), of_b);
        assert_eq!(std::fs::read_to_string(b.file(AUTHORITY_NAME)).unwrap(), known);
        for file in [&known, &of_a, &of_b] {
            assert!(is_trusted(file, &b.chain(), "192.0.2.2"));
        }
    }

    #[test]
    fn openssl_takes_the_certificate_too() {
        let authority = console_names::create_authority(CLUSTER, ["a", "192.0.2.1"].map(str::to_owned));
        let node = Node::new(&["a", "192.0.2.1", "not-permitted"], Some(&authority.unwrap()));
        node.kept();
        let verify = |address: &str| {
            let mut command = std::process::Command::new("openssl");
            command.args(["verify", "-x509_strict", "-purpose", "sslserver", "-verify_ip", address]);
            command.arg("-CAfile").arg(node.file(AUTHORITY_NAME)).arg(node.file("console.pem")).output()
        };
        let Ok(verified) = verify("192.0.2.1") else {
            gemel_test_support::skip("there is no openssl here");
            return;
        };
        assert!(verified.status.success(), "{verified:?}");
        assert!(!verify("192.0.2.2").unwrap().status.success());
    }

    #[test]
    fn a_node_without_the_ca_key_keeps_a_usable_certificate() {
        // A single node's certificate, as earlier releases made it in clusters too.
        let node = Node::new(&["a"], None);
        let alone = node.kept();
        let authority = Authority::create(CLUSTER).unwrap();
        let cluster = Some(("main".parse().unwrap(), CLUSTER, node.1.path().to_owned()));
        let node = Node(GeneratedCertificate { cluster, ..node.0 }, node.1);
        assert!(node.0.find_authority().is_err());
        assert_eq!(node.kept(), alone, "the authority's key is not there");
        authority.save(node.1.path()).unwrap();
        let issued = node.kept();
        assert_eq!(node.chain().len(), 2);
        // The CA key is lost: the issued certificate stays until its renewal, which is self-signed.
        std::fs::remove_file(node.file(gemel_peer::tls::CA_KEY_NAME)).unwrap();
        let node = node.called(&["a"]);
        assert_eq!(node.kept(), issued);
        node.grow_old();
        node.kept();
        assert_eq!(node.chain().len(), 1);
    }
}
