//! Starts the kernel with the product's programs, and runs the walk as its first process.

use std::net::IpAddr;
use std::process::ExitCode;
use std::time::Duration;

use gemel_site::{Simulator, Task, World};

use crate::kernel;

pub const PROGRAMS: &[kernel::Program] = &[
    ("gemel", gemel_setup::run_command_line),
    ("gemeld", gemel_daemon::run),
    ("gemel-witness", gemel_witness::run),
];

struct Machines;

impl Simulator for Machines {
    fn set_clocks_ahead(&self, seconds: i64) {
        kernel::clock::set_ahead(seconds);
    }

    fn skip(&self, time: Duration) {
        kernel::clock::skip(time);
    }

    fn cut_power(&self, machine: &str) {
        kernel::disks::cut_power(machine);
    }

    fn set_full(&self, files: &[String]) {
        kernel::disks::set_full(files);
    }

    fn set_failed(&self, files: &[String]) {
        kernel::disks::set_failed(files);
    }

    fn set_slow(&self, files: &[String]) {
        kernel::disks::set_slow(files);
    }

    fn holders(&self, address: IpAddr) -> Vec<String> {
        kernel::addresses::holders(address)
    }

    fn trace(&self) -> u64 {
        kernel::trace()
    }
}

/// The `main` of the simulator.
pub fn run_walk() -> libc::c_int {
    kernel::run(walk, kernel::Image::default(), PROGRAMS)
}

fn walk() -> ExitCode {
    let task: Task = serde_json::from_str(&std::io::read_to_string(std::io::stdin()).unwrap()).unwrap();
    kernel::reseed(task.seed);
    if task.cuts_power() {
        kernel::disks::enable_caches();
    }
    println!("{}", serde_json::to_string(&gemel_site::run(&task, World::Simulated(&Machines))).unwrap());
    ExitCode::SUCCESS
}
