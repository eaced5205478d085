//! The `[floating]` section: IP addresses that follow the serving node.

use std::net::IpAddr;

use serde::Deserialize;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FloatingConfig {
    /// Name of the network interface.
    pub interface: String,
    /// Addresses in CIDR notation, such as `192.0.2.10/24`.
    pub addresses: Vec<Address>,
}

/// An IP address with its prefix length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Address {
    pub ip: IpAddr,
    /// Prefix length in bits.
    pub prefix: u8,
}

impl Address {
    /// Whether another address is in the same subnet.
    pub fn is_beside(self, other: IpAddr) -> bool {
        let equal_bits = match (self.ip, other) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            _ => return false,
        };
        equal_bits >= u32::from(self.prefix)
    }
}

impl TryFrom<String> for Address {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let wrong = || format!("{text:?} is not an address with a prefix length, such as 192.0.2.10/24");
        let (ip, prefix) = text.split_once('/').ok_or_else(wrong)?;
        let ip: IpAddr = ip.parse().map_err(|_| wrong())?;
        let max_prefix = if ip.is_ipv4() { 32 } else { 128 };
        let prefix = prefix.parse().ok().filter(|prefix| *prefix <= max_prefix).ok_or_else(wrong)?;
        Ok(Self { ip, prefix })
    }
}
