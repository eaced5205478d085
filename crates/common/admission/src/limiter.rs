//! The limit on the connections of one source address. They are counted before they send anything.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use gemel_base::sync::Mutex;

/// Counts the open connections of each address. A lock because any task can end a connection; it is held only to update
/// a count.
#[derive(Clone, Debug, Default)]
pub struct ConnectionLimiter(Arc<Mutex<BTreeMap<IpAddr, u32>>>);

impl ConnectionLimiter {
    /// Admits one more connection from this address, unless the address is at its limit.
    #[must_use]
    pub fn enter(&self, address: IpAddr) -> Option<ConnectionPermit> {
        let mut counts = self.0.lock();
        let count = counts.entry(address).or_insert(0);
        if *count >= MAX_OF_ONE_ADDRESS {
            return None;
        }
        *count += 1;
        Some(ConnectionPermit { limiter: self.clone(), address })
    }
}

/// The permit of one connection, released on drop.
#[derive(Debug)]
pub struct ConnectionPermit {
    limiter: ConnectionLimiter,
    address: IpAddr,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.limiter.0.lock();
        if let Some(count) = counts.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.address);
            }
        }
    }
}

/// Maximum concurrent connections from one address. Enough for two links from each other member plus some command-line
/// clients or, at the console, for several browsers and scripts.
pub const MAX_OF_ONE_ADDRESS: u32 = 64;
