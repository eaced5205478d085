//! The addresses that machines add to their interface by rtnetlink(7). Each ends with its lifetime.

use std::cell::RefCell;
use std::net::IpAddr;

use super::{clock, kernel};

/// In the order in which they were added. A renewal keeps its place.
#[derive(Default)]
pub struct Addresses(RefCell<Vec<Lease>>);

struct Lease {
    machine: String,
    address: IpAddr,
    end_ns: u64,
}

/// The machines that have an address. Packets go to the last one, which has announced it last.
pub fn holders(address: IpAddr) -> Vec<String> {
    let leases = kernel().addresses.0.borrow();
    let held = leases.iter().filter(|lease| lease.address == address && !clock::has_passed(lease.end_ns));
    held.map(|lease| lease.machine.clone()).collect()
}

/// Carries out a request for an IPv4 address, and returns its acknowledgement.
pub(super) fn handle(request: &[u8]) -> [u8; 20] {
    let number = |bytes: &[u8]| u16::from_ne_bytes([bytes[0], bytes[1]]);
    let attribute = |kind: u16| {
        let mut all =
            std::iter::successors(request.get(HEADER_BYTES..), |rest| rest.get(number(rest).into()..));
        &all.find(|rest| number(&rest[2..]) == kind).unwrap()[4..]
    };
    let address = IpAddr::from(*attribute(libc::IFA_LOCAL).first_chunk::<4>().unwrap());
    let valid_s = match number(&request[4..]) {
        libc::RTM_NEWADDR => u32::from_ne_bytes(*attribute(libc::IFA_CACHEINFO)[4..].first_chunk().unwrap()),
        libc::RTM_DELADDR => 0,
        other => panic!("the netlink request {other} is not simulated"),
    };
    let machine = kernel().current().process.machine.clone();
    let end_ns = kernel().now_ns.get() + u64::from(valid_s) * 1_000_000_000;
    let mut leases = kernel().addresses.0.borrow_mut();
    leases.retain(|lease| !clock::has_passed(lease.end_ns));
    match leases.iter_mut().find(|lease| lease.address == address && lease.machine == machine) {
        Some(lease) => lease.end_ns = end_ns,
        None => leases.push(Lease { machine, address, end_ns }),
    }
    let mut answer = [0; 20];
    answer[4..6].copy_from_slice(&(libc::NLMSG_ERROR as u16).to_ne_bytes());
    answer
}

/// `nlmsghdr` and `ifaddrmsg`.
const HEADER_BYTES: usize = 24;
