//! Expands wildcard portals to the addresses at which hosts can reach this machine.
//!
//! The addresses come from `/proc/net`, because the service may not be allowed to open netlink sockets. Addresses that
//! are not listed there are omitted.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::config::floating::Address;

/// A portal at one address, with the prefix length if it was expanded from a wildcard portal.
pub type NamedPortal = (SocketAddr, Option<u8>);

/// The addresses of these portals. A wildcard portal expands to every address that other machines can reach.
pub fn expand_portals(portals: &[SocketAddr]) -> Vec<NamedPortal> {
    if !portals.iter().any(|portal| portal.ip().is_unspecified()) {
        return named(portals, &[]);
    }
    let read = |path: &str| gemel_service::files::read_lossy(path).unwrap_or_default();
    let mut own = ipv4(&read("/proc/net/fib_trie"));
    own.extend(ipv6(&read("/proc/net/if_inet6")));
    named(portals, &own)
}

fn named(portals: &[SocketAddr], own: &[Address]) -> Vec<NamedPortal> {
    let mut named: Vec<NamedPortal> = Vec::new();
    for portal in portals {
        // The IPv6 wildcard also covers IPv4.
        let is_meant = |address: &&Address| portal.is_ipv6() || address.ip.is_ipv4();
        let here: Vec<(IpAddr, Option<u8>)> = match portal.ip() {
            ip if ip.is_unspecified() => {
                own.iter().filter(is_meant).map(|address| (address.ip, Some(address.prefix))).collect()
            }
            ip => vec![(ip, None)],
        };
        for (ip, prefix) in here {
            let address = SocketAddr::new(ip, portal.port());
            if named.iter().all(|(known, _)| *known != address) {
                named.push((address, prefix));
            }
        }
    }
    named
}

/// Parses the kernel's routing trie. Each address is followed by `/32 host LOCAL` if it belongs to this machine, or by
/// a line such as `/24 link UNICAST` if it is the start of a directly connected subnet.
fn ipv4(table: &str) -> Vec<Address> {
    let (mut own, mut subnets): (Vec<Ipv4Addr>, Vec<Address>) = (Vec::new(), Vec::new());
    let mut address = None;
    for line in table.lines().map(str::trim) {
        if let Some(text) = line.strip_prefix("|-- ") {
            address = text.parse::<Ipv4Addr>().ok();
            continue;
        }
        let Some(ip) = address.filter(|ip| !ip.is_loopback() && !ip.is_link_local()) else { continue };
        let subnet = line.strip_suffix(" link UNICAST").and_then(|line| line.strip_prefix('/'));
        if line == "/32 host LOCAL" && !own.contains(&ip) {
            own.push(ip);
        } else if let Some(prefix) = subnet.and_then(|prefix| prefix.parse().ok()) {
            subnets.push(Address { ip: ip.into(), prefix });
        }
    }
    let with_prefix = |ip: Ipv4Addr| {
        let ip = ip.into();
        let around = subnets.iter().filter(|subnet| subnet.is_beside(ip)).map(|subnet| subnet.prefix);
        Address { ip, prefix: around.max().unwrap_or(32) }
    };
    own.into_iter().map(with_prefix).collect()
}

/// Parses the kernel's address list: address, interface, prefix length, scope and flags in hexadecimal, then the
/// interface name.
fn ipv6(list: &str) -> Vec<Address> {
    let address = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [address, _, prefix, scope, flags, ..] = fields[..] else { return None };
        let is_temporary = u32::from_str_radix(flags, 16).ok()? & TEMPORARY != 0;
        let is_lasting = scope == GLOBAL && !is_temporary;
        let ip = Ipv6Addr::from(u128::from_str_radix(address, 16).ok()?).into();
        is_lasting.then_some(Address { ip, prefix: u8::from_str_radix(prefix, 16).ok()? })
    };
    list.lines().filter_map(address).collect()
}

/// The global address scope.
const GLOBAL: &str = "00";
/// `IFA_F_TEMPORARY`: a temporary privacy address (RFC 8981).
const TEMPORARY: u32 = 0x01;

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "Main:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 0.0.0.0\n        /0 universe UNICAST\n     \
                         |-- 127.0.0.1\n           /32 host LOCAL\n        |-- 192.0.2.0\n           /24 link UNICAST\n        \
                         |-- 192.0.2.2\n           /32 host LOCAL\n        |-- 192.0.2.255\n           /32 link BROADCAST\n\
                         Local:\n        |-- 192.0.2.2\n           /32 host LOCAL\n        |-- 169.254.1.1\n           /32 host LOCAL\n";
    const LIST: &str = "00000000000000000000000000000001 01 80 10 80       lo\n\
                        20010db8000000000000000000000002 04 40 00 80     eth0\n\
                        20010db8000000000123456789abcdef 04 40 00 01     eth0\n\
                        fe8000000000000000fc00fffe000001 04 40 20 80     eth0\n";

    #[test]
    fn portals_on_all_addresses_are_named_by_those_that_others_reach() {
        let mut own = ipv4(TABLE);
        own.extend(ipv6(LIST));
        let named = |portals: &[&str]| -> Vec<String> {
            let portals: Vec<SocketAddr> = portals.iter().map(|portal| portal.parse().unwrap()).collect();
            let named = super::named(&portals, &own).into_iter();
            let prefix = |prefix: Option<u8>| prefix.map_or_else(String::new, |prefix| format!(" /{prefix}"));
            named.map(|(address, of)| format!("{address}{}", prefix(of))).collect()
        };
        assert_eq!(named(&["[::]:3260"]), ["192.0.2.2:3260 /24", "[2001:db8::2]:3260 /64"]);
        assert_eq!(named(&["0.0.0.0:3260", "192.0.2.2:3260"]), ["192.0.2.2:3260 /24"]);
        assert_eq!(named(&["127.0.0.2:3260"]), ["127.0.0.2:3260"]);
    }

    #[test]
    fn the_kernel_is_understood() {
        let portal = "[::]:3260".parse().unwrap();
        let addresses = expand_portals(&[portal]);
        assert!(
            addresses
                .iter()
                .all(|(address, _)| !address.ip().is_unspecified() && !address.ip().is_loopback())
        );
    }
}
