//! Admission control: the limits on connections whose clients have not authenticated, shared by all ports.
//!
//! Guarantees: a port has a bounded number of such connections, each with a deadline. When they are all in use, a new one
//! displaces one of the address that has the most, so a flood from some addresses does not lock out the others.
//!
//! Left to each port: authentication itself, and the limits on authenticated clients.

mod guests;
mod limiter;
mod shares;
mod slots;

pub use guests::{Admitted, limit_guests};
pub use limiter::{ConnectionLimiter, ConnectionPermit, MAX_OF_ONE_ADDRESS};
pub use shares::{Shares, network};
pub use slots::{Slot, Slots};

#[cfg(test)]
fn block_on<T>(test: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test)
}
