//! Floating addresses, for hosts without multipath. The node that is primary for the most mirrored volumes holds them
//! while it may serve. If it is lost and nobody answers at them, the other node holds them for the volumes that it serves.
//!
//! Guarantees: an address is released immediately on request. The kernel removes it if it is not renewed for
//! [`VALID_S`] seconds, so a killed, stopped or hung process does not keep it. A node that acquires an address
//! announces it (gratuitous ARP, unsolicited neighbour advertisement).
//!
//! A host cannot be told that its session has ended once the address is gone, so the sessions must be ended first.
//!
//! The caller ends the sessions and decides when to hold the addresses (`is_chosen` and the lease). Portals on a
//! wildcard address also listen on them.

mod announce;
mod netlink;
pub(crate) mod vacancy;

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_node::config::floating::FloatingConfig;
use gemel_node::floating;

/// Whether `own` should hold the floating addresses: it is primary for the most mirrored volumes, or first by name in a
/// tie. Both nodes get the same result from the same state.
pub(crate) fn is_chosen(state: &ControlState, own: &NodeName) -> bool {
    floating::holder(state, |record| &record.primary) == Some(own)
}

/// The floating addresses of a node.
pub struct FloatingAddresses {
    config: FloatingConfig,
    /// When they were last acquired or renewed; `None` if they are not held.
    renewed: Option<Instant>,
    /// The number of announcements still to send.
    announcements: u32,
    /// The last error, so that it is logged only once.
    said: Option<String>,
}

impl FloatingAddresses {
    /// Starts without addresses, and removes any that an earlier process left behind.
    pub fn new(config: FloatingConfig) -> Self {
        let mut addresses = Self { config, renewed: None, announcements: 0, said: None };
        addresses.give_up();
        addresses
    }

    /// The configured addresses.
    pub fn addresses(&self) -> Vec<IpAddr> {
        self.config.addresses.iter().map(|address| address.ip).collect()
    }

    /// Whether they are held.
    pub fn are_held(&self) -> bool {
        self.renewed.is_some()
    }

    /// Acquires, renews or releases the addresses. Call this frequently.
    pub fn tick(&mut self, may_hold: bool, now: Instant) {
        let is_held = self.are_held();
        let is_due = self.renewed.is_none_or(|at| now.duration_since(at) >= RENEWAL);
        if may_hold && is_due {
            self.announcements = if is_held { self.announcements } else { ANNOUNCEMENTS };
            let result = self.renew();
            if result.is_ok() {
                if !is_held {
                    tracing::info!(addresses = ?self.config.addresses, "floating addresses acquired");
                }
                self.renewed = Some(now);
            }
            self.log_result(result);
        } else if !may_hold && is_held {
            self.give_up();
            tracing::info!(addresses = ?self.config.addresses, "floating addresses released");
        }
    }

    /// Releases the addresses, whether or not they are held.
    pub(crate) fn give_up(&mut self) {
        self.renewed = None;
        let interface = Interface::named(&self.config.interface);
        let result = interface.and_then(|interface| {
            let remove = |address| netlink::remove(interface.index, address);
            self.config.addresses.iter().copied().try_for_each(remove).map_err(|error| error.to_string())
        });
        self.log_result(result);
    }

    fn renew(&mut self) -> Result<(), String> {
        let interface = Interface::named(&self.config.interface)?;
        for address in &self.config.addresses {
            netlink::add(interface.index, *address, VALID_S).map_err(|error| error.to_string())?;
        }
        if self.announcements > 0 {
            self.announcements -= 1;
            for address in &self.config.addresses {
                announce::announce(&interface, address.ip).map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    }

    fn log_result(&mut self, result: Result<(), String>) {
        let error = result.err();
        if self.said != error {
            if let Some(error) = &error {
                let FloatingConfig { interface, addresses } = &self.config;
                tracing::error!(interface, ?addresses, error, "cannot update the floating addresses");
            }
            self.said = error;
        }
    }
}

impl Drop for FloatingAddresses {
    fn drop(&mut self) {
        if self.are_held() {
            self.give_up();
        }
    }
}

/// A network interface.
struct Interface {
    index: u32,
    hardware_address: [u8; 6],
}

impl Interface {
    #[expect(clippy::disallowed_methods, reason = "the kernel keeps these files in memory")]
    fn named(name: &str) -> Result<Self, String> {
        let read = |file: &str| {
            std::fs::read_to_string(Path::new("/sys/class/net").join(name).join(file))
                .map_err(|error| format!("interface {name} not found: {error}"))
        };
        let index = read("ifindex")?.trim().parse().map_err(|_| format!("{name} has no index"))?;
        let mut hardware_address = [0; 6];
        let text = read("address")?;
        for (byte, part) in hardware_address.iter_mut().zip(text.trim().split(':')) {
            *byte = u8::from_str_radix(part, 16).map_err(|_| format!("{name} has no hardware address"))?;
        }
        Ok(Self { index, hardware_address })
    }
}

/// How long the kernel keeps an address that is not renewed.
pub const VALID_S: u32 = 3;
/// How often it is renewed.
const RENEWAL: Duration = Duration::from_secs(1);
/// The number of announcements, one per renewal.
const ANNOUNCEMENTS: u32 = 3;

#[cfg(test)]
mod tests {
    use gemel_node::config::floating::Address;

    #[test]
    fn a_subnet_ends_with_its_prefix() {
        let is_beside = |one: &str, other: &str| {
            Address::try_from(one.to_owned()).unwrap().is_beside(other.parse().unwrap())
        };
        assert!(is_beside("192.0.2.10/24", "192.0.2.255") && !is_beside("192.0.2.10/24", "192.0.3.10"));
        assert!(is_beside("192.0.2.10/25", "192.0.2.127") && !is_beside("192.0.2.10/25", "192.0.2.128"));
        assert!(is_beside("192.0.2.10/32", "192.0.2.10") && !is_beside("192.0.2.10/32", "192.0.2.11"));
        assert!(is_beside("192.0.2.10/0", "198.51.100.1") && !is_beside("192.0.2.10/0", "::1"));
        assert!(
            is_beside("2001:db8::1/64", "2001:db8::2:0:0:1")
                && !is_beside("2001:db8::1/64", "2001:db8:0:1::1")
        );
    }

    #[test]
    fn addresses_have_a_prefix_that_fits() {
        let parse = |text: &str| Address::try_from(text.to_owned());
        assert_eq!(parse("192.0.2.10/24").unwrap(), Address { ip: [192, 0, 2, 10].into(), prefix: 24 });
        assert_eq!(parse("2001:db8::1/128").unwrap().prefix, 128);
        for wrong in ["192.0.2.10", "192.0.2.10/33", "2001:db8::1/129", "/24", "here/24", "192.0.2.10/"] {
            assert!(parse(wrong).unwrap_err().contains("192.0.2.10/24"), "{wrong}");
        }
    }
}
