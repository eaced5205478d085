//! Reads a task from standard input, runs its walk, and writes the report to standard output.

// Rust's own start would prepare the process for real threads.
#![cfg_attr(target_arch = "x86_64", no_main)]

#[cfg(target_arch = "x86_64")]
#[unsafe(no_mangle)]
extern "C" fn main() -> libc::c_int {
    gemel_site_sim::run_walk()
}

#[cfg(not(target_arch = "x86_64"))]
fn main() {
    panic!("the site's simulator needs x86-64");
}
