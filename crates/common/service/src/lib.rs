//! Shared by the programs: reading configuration and other small files, listening sockets, logging, escaping for terminals,
//! and systemd notifications.

pub mod clock;
pub mod config;
pub mod files;
pub mod listen;
pub mod logging;
pub mod notify;
pub mod program;
pub mod small_file;
pub mod terminal;
pub mod text;

use std::time::SystemTime;

/// The present time in milliseconds since 1970.
pub fn now_ms() -> u64 {
    unix_ms(SystemTime::now())
}

/// Whether the host of a URL is this machine.
pub fn is_loopback_host(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host.eq_ignore_ascii_case("localhost")
        || address.is_ok_and(|address| address.to_canonical().is_loopback())
}

/// A time in milliseconds since 1970. An earlier time is zero.
pub fn unix_ms(time: SystemTime) -> u64 {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

/// The algorithms of every TLS connection.
#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but the programs link it anyway")]
pub fn crypto_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The methods of a rustls certificate verifier that check the handshake's signature, with its field `algorithms`.
#[macro_export]
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// Whether the administrator accepts the CRC alone for blocks that have no keyed checksum yet.
pub fn trusts_old_crcs() -> bool {
    std::env::var_os("GEMEL_TRUST_OLD_CRCS").is_some_and(|value| value == "1")
}
