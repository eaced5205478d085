//! A bounded set of connections, shared fairly between their source addresses. A pure data structure.
//!
//! One machine can use any number of addresses in an IPv6 /64 network, and a whole LAN has only one such network. So
//! networks are compared first, and then the addresses within the network.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

/// Connections by source address. A key `K` names a connection; a newer connection has a greater key.
#[derive(Debug)]
pub struct Shares<K> {
    capacity: usize,
    addresses: BTreeMap<K, IpAddr>,
    by_address: BTreeMap<IpAddr, BTreeSet<K>>,
    network_counts: BTreeMap<IpAddr, usize>,
}

impl<K: Ord + Copy> Shares<K> {
    /// An empty set for at most `capacity` connections.
    pub fn new(capacity: usize) -> Self {
        let (addresses, by_address, network_counts) = Default::default();
        Self { capacity, addresses, by_address, network_counts }
    }

    /// Adds a connection. If the set was full, returns the connection that it displaces: the oldest one of the address
    /// that has the most.
    pub fn insert(&mut self, key: K, address: IpAddr) -> Option<K> {
        let address = address.to_canonical();
        self.remove(key);
        self.addresses.insert(key, address);
        self.by_address.entry(address).or_default().insert(key);
        *self.network_counts.entry(network(address)).or_default() += 1;
        if self.addresses.len() <= self.capacity {
            return None;
        }
        let ranks = self.by_address.iter().filter_map(|(address, keys)| {
            Some((self.network_counts[&network(*address)], keys.len(), Reverse(*keys.first()?)))
        });
        let (_, _, Reverse(displaced)) = ranks.max()?;
        self.remove(displaced);
        Some(displaced)
    }

    /// Removes a connection, if it is there.
    pub fn remove(&mut self, key: K) {
        let Some(address) = self.addresses.remove(&key) else { return };
        if let Some(keys) = self.by_address.get_mut(&address) {
            keys.remove(&key);
            if keys.is_empty() {
                self.by_address.remove(&address);
            }
        }
        if let Some(count) = self.network_counts.get_mut(&network(address)) {
            *count -= 1;
            if *count == 0 {
                self.network_counts.remove(&network(address));
            }
        }
    }

    /// Whether the connection is in the set.
    pub fn contains(&self, key: K) -> bool {
        self.addresses.contains_key(&key)
    }

    /// The number of connections.
    pub fn count(&self) -> usize {
        self.addresses.len()
    }

    /// The number of connections from `address`.
    pub fn count_of(&self, address: IpAddr) -> usize {
        self.by_address.get(&address.to_canonical()).map_or(0, BTreeSet::len)
    }
}

/// What counts as one source: an IPv4 address, or the /64 network of an IPv6 address.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        address @ IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the connections from `others` survive 1,000 later ones from `flood`.
    fn survive(others: &[&str], flood: impl Fn(usize) -> String) -> bool {
        let mut shares = Shares::new(8);
        let addresses = others.iter().map(|address| (*address).to_owned()).chain((0..1000).map(flood));
        for (key, address) in addresses.enumerate() {
            assert_ne!(shares.insert(key, address.parse().unwrap()), Some(key), "the newest stays");
            assert_eq!(shares.count(), (key + 1).min(8));
        }
        (0..others.len()).all(|key| shares.contains(key))
    }

    #[test]
    fn a_flood_displaces_only_its_own_connections() {
        assert!(survive(&["192.0.2.1", "192.0.2.1"], |_| "192.0.2.9".to_owned()));
        assert!(survive(&["192.0.2.1"], |n| format!("198.51.100.{}", n % 7)));
        assert!(survive(&["192.0.2.1"], |_| "::ffff:192.0.2.9".to_owned()));
        assert!(survive(&["192.0.2.1", "2001:db8:1::1"], |n| format!("2001:db8::{n:x}")));
        assert!(survive(&["2001:db8::1:1"], |_| "2001:db8::9".to_owned()), "a neighbour in the network");
    }

    #[test]
    fn among_equals_the_oldest_is_displaced_and_nothing_is_left_behind() {
        let mut shares = Shares::new(2);
        let displaced = [1, 2, 3, 4].map(|n| shares.insert(n, [192, 0, 2, n].into()));
        assert_eq!(displaced, [None, None, Some(1), Some(2)]);
        assert_eq!(shares.count_of("::ffff:192.0.2.3".parse().unwrap()), 1);
        [1, 3, 4].into_iter().for_each(|key| shares.remove(key));
        assert!(shares.by_address.is_empty() && shares.network_counts.is_empty());
    }
}
