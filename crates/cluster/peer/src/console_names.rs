//! The name constraints of the [console CA](super::console_authority) (RFC 5280 section 4.2.1.10).
//!
//! A constrained CA is valid for `localhost`, private addresses, and a list of host names and other addresses. It is not
//! valid for names below those host names, because a node may be named like a top-level domain.
//!
//! The list has two parts. The first is fixed when the cluster is created, and is stored as the alternative names of the
//! cluster CA's certificate, which every node and backup has. The second is the optional file [`NAMES_FILE`]. A cluster that
//! has neither, as one that an earlier release created, keeps the unconstrained CA that its browsers already trust.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use rcgen::{CidrSubnet, GeneralSubtree, NameConstraints};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, DnsName};
use x509_parser::extensions::GeneralName;

use super::authority::{Authority, AuthorityError};
use super::console_authority::ConsoleAuthority;
use gemel_cluster::name::ClusterName;
use gemel_cluster::state::ClusterUuid;
use gemel_service::small_file;

/// The file in a node's key directory with further host names and addresses, one on each line.
pub(crate) const NAMES_FILE: &str = "console.names";

/// Creates the CA of a new cluster, whose consoles have these host names and addresses. Invalid ones are left out.
///
/// # Errors
/// [`AuthorityError::Make`].
pub fn create_authority(
    cluster: ClusterUuid,
    names: impl IntoIterator<Item = String>,
) -> Result<Authority, AuthorityError> {
    let valid = names.into_iter().filter(|name| ConsoleNames::default().add(name));
    Authority::generate(cluster, valid.chain([LOCALHOST.to_owned()]).collect(), 0)
}

/// Loads the console CA of the node whose keys are in `directory`.
///
/// # Errors
/// As [`Authority::load`]; [`AuthorityError::Read`] also if [`NAMES_FILE`] is invalid.
pub fn load_authority(
    directory: &Path,
    cluster: ClusterUuid,
    name: &ClusterName,
) -> Result<ConsoleAuthority, AuthorityError> {
    let (authority, path) = (Authority::load(directory, cluster)?, directory.join(NAMES_FILE));
    let names = ConsoleNames::of(&authority);
    let names = match small_file::read_text(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(names),
        text => text.and_then(|text| names.unwrap_or_default().with_lines(&text)).map(Some),
    };
    authority.console_authority(name, names.map_err(|source| AuthorityError::Read { path, source })?)
}

/// What a constrained CA is valid for. The sets are ordered, so that both nodes write the same certificate.
pub(crate) struct ConsoleNames {
    hosts: BTreeSet<String>,
    /// Networks, as an address and a prefix length.
    networks: BTreeSet<(IpAddr, u8)>,
}

impl ConsoleNames {
    /// The names that the cluster was created with, if any.
    pub(crate) fn of(authority: &Authority) -> Option<Self> {
        let mut names = Self::default();
        listed_in(authority.certificate_pem())?.iter().for_each(|name| _ = names.add(name));
        Some(names)
    }

    /// Whether a certificate may have this host name or address. Any other makes the whole certificate invalid.
    pub(crate) fn permits(&self, name: &str) -> bool {
        if let Ok(address) = name.parse() {
            return self.networks.iter().any(|network| contains(*network, address));
        }
        let name = name.to_ascii_lowercase();
        self.hosts.contains(&name) && !self.hosts.iter().any(|host| name.ends_with(&format!(".{host}")))
    }

    pub(crate) fn constraints(&self) -> NameConstraints {
        let subnet = |&(address, bits): &(IpAddr, u8)| CidrSubnet::from_addr_prefix(address, bits);
        let networks = self.networks.iter().map(subnet).map(GeneralSubtree::IpAddress);
        NameConstraints {
            permitted_subtrees: self
                .hosts
                .iter()
                .cloned()
                .map(GeneralSubtree::DnsName)
                .chain(networks)
                .collect(),
            excluded_subtrees: self
                .hosts
                .iter()
                .map(|host| GeneralSubtree::DnsName(format!(".{host}")))
                .collect(),
        }
    }

    fn with_lines(mut self, text: &str) -> io::Result<Self> {
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if !line.is_empty() && !line.starts_with('#') && !self.add(line) {
                let reason = format!("line {number} is neither a host name nor an IP address");
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
        }
        Ok(self)
    }

    /// Adds a host name or an address. Returns whether it is one.
    fn add(&mut self, name: &str) -> bool {
        match name.parse() {
            Ok(address) => self.add_address(address),
            Err(_) if name.ends_with('.') || DnsName::try_from(name).is_err() => return false,
            Err(_) => _ = self.hosts.insert(name.to_ascii_lowercase()),
        }
        true
    }

    fn add_address(&mut self, address: IpAddr) {
        if !self.networks.iter().any(|network| contains(*network, address)) {
            self.networks.insert((address, if address.is_ipv4() { 32 } else { 128 }));
        }
    }
}

impl Default for ConsoleNames {
    fn default() -> Self {
        Self { hosts: [LOCALHOST.to_owned()].into(), networks: PRIVATE_NETWORKS.into() }
    }
}

/// The host names and addresses in a cluster CA's certificate, if it has any.
pub(crate) fn listed_in(pem: &str) -> Option<Vec<String>> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
    let text = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(host) => Some(host.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let version_4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            Some(version_4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?.to_string())
        }
        _ => None,
    };
    Some(certificate.subject_alternative_name().ok()??.value.general_names.iter().filter_map(text).collect())
}

fn contains((network, bits): (IpAddr, u8), address: IpAddr) -> bool {
    let common_bits = match (network, address) {
        (IpAddr::V4(network), IpAddr::V4(address)) => (network.to_bits() ^ address.to_bits()).leading_zeros(),
        (IpAddr::V6(network), IpAddr::V6(address)) => (network.to_bits() ^ address.to_bits()).leading_zeros(),
        _ => return false,
    };
    common_bits >= bits.into()
}

const LOCALHOST: &str = "localhost";
/// Loopback, RFC 1918 and RFC 4193. A node can move within them without a new CA certificate in every browser.
const PRIVATE_NETWORKS: [(IpAddr, u8); 6] = [
    (IpAddr::V4(Ipv4Addr::new(10, 0, 0, 0)), 8),
    (IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8),
    (IpAddr::V4(Ipv4Addr::new(172, 16, 0, 0)), 12),
    (IpAddr::V4(Ipv4Addr::new(192, 168, 0, 0)), 16),
    (IpAddr::V6(Ipv6Addr::LOCALHOST), 128),
    (IpAddr::V6(Ipv6Addr::new(0xfc00, 0, 0, 0, 0, 0, 0, 0)), 7),
];

#[cfg(test)]
mod tests {
    use super::*;
    use rustls_pki_types::UnixTime;

    const CLUSTER: ClusterUuid = ClusterUuid([3; 16]);

    fn load(authority: &Authority, file: Option<&str>) -> Result<ConsoleAuthority, AuthorityError> {
        let place = tempfile::tempdir().unwrap();
        authority.save(place.path()).unwrap();
        file.inspect(|text| std::fs::write(place.path().join(NAMES_FILE), text).unwrap());
        load_authority(place.path(), CLUSTER, &"main".parse().unwrap())
    }

    /// Whether a client that trusts only `trusted` accepts `certificate` for `name`.
    fn is_accepted(trusted: &ConsoleAuthority, certificate: &str, name: &str) -> bool {
        let parse = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let (root, leaf) = (parse(trusted.certificate_pem()), parse(certificate));
        let anchors = [webpki::anchor_from_trusted_cert(&root).unwrap()];
        let leaf = webpki::EndEntityCert::try_from(&leaf).unwrap();
        let algorithms = crate::tls::provider().signature_verification_algorithms.all;
        // In June 2030.
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(1_907_000_000));
        let usage = webpki::KeyUsage::server_auth();
        leaf.verify_for_usage(algorithms, &anchors, &[], now, usage, None, None).is_ok()
            && leaf.verify_is_valid_for_subject_name(&name.try_into().unwrap()).is_ok()
    }

    /// Whether someone who has stolen the key can pass for `name`.
    fn can_pass_for(authority: &Authority, trusted: &ConsoleAuthority, name: &str) -> bool {
        let thief = authority.console_authority(&"main".parse().unwrap(), None).unwrap();
        is_accepted(trusted, &thief.issue(&[name.to_owned()], (2031, 1, 1)).unwrap().0, name)
    }

    #[test]
    fn the_key_of_a_new_cluster_is_good_only_for_its_own_names() {
        let names = ["a", "org", "7", "San-A.example.net", "192.0.2.1", "2001:db8::1"];
        let authority = create_authority(CLUSTER, names.map(str::to_owned)).unwrap();
        let trusted = load(&authority, None).unwrap();
        let own = [
            "a",
            "org",
            "san-a.example.net",
            "localhost",
            "192.0.2.1",
            "2001:db8::1",
            "172.31.0.9",
            "fd00::1",
        ];
        let foreign =
            ["example.org", "www.example.com", "example.net", "b", "192.0.2.2", "172.32.0.9", "2001:db8::2"];
        // A node's certificate stays valid although its machine has other names too.
        let all: Vec<_> = own.iter().chain(&foreign).map(|name| (*name).to_owned()).collect();
        let (issued, _) = trusted.issue(&all, (2031, 1, 1)).unwrap();
        for name in own {
            assert!(
                can_pass_for(&authority, &trusted, name) && is_accepted(&trusted, &issued, name),
                "{name}"
            );
        }
        for name in foreign {
            assert!(!can_pass_for(&authority, &trusted, name), "{name}");
        }
    }

    #[test]
    fn the_file_adds_names_and_constrains_an_older_cluster() {
        let older = Authority::create(CLUSTER).unwrap();
        assert!(can_pass_for(&older, &load(&older, None).unwrap(), "www.example.com"));
        let newer = create_authority(CLUSTER, ["a".to_owned()]).unwrap();
        for (authority, has_a) in [(&older, false), (&newer, true)] {
            let trusted = load(authority, Some("# node b\n san-b \r\n\n192.0.2.2\n")).unwrap();
            let names = ["san-b", "192.0.2.2", "a", "www.example.com"];
            assert_eq!(names.map(|name| can_pass_for(authority, &trusted, name)), [true, true, has_a, false]);
        }
        let error = load(&newer, Some("b\n*.example.org\n")).unwrap_err().to_string();
        assert!(error.contains(NAMES_FILE) && error.contains("line 2"), "{error}");
    }
}
