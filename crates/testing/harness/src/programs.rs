//! The paths of the programs that Cargo built with the running test or benchmark.
//!
//! Only the root package is compiled with `CARGO_BIN_EXE_*`. Its tests and benchmarks are somewhere below the programs' folder.

use std::path::PathBuf;
use std::sync::LazyLock;

pub fn gemel() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| find("gemel"));
    PATH.as_str()
}

pub fn gemeld() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| find("gemeld"));
    PATH.as_str()
}

pub fn witness() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| find("gemel-witness"));
    PATH.as_str()
}

/// The folder with the programs of a release, which `make upgrade` names in this environment variable.
pub fn of_release(variable: &str) -> PathBuf {
    std::env::var_os(variable).unwrap_or_else(|| panic!("{variable} is not set")).into()
}

/// Whether the test runs on the simulated kernel, which ends all processes with it.
pub fn are_simulated() -> bool {
    std::env::var_os("GEMEL_SIMULATED").is_some()
}

fn find(name: &str) -> String {
    let running = std::env::current_exe().unwrap();
    let program = running.ancestors().map(|folder| folder.join(name)).find(|path| path.is_file());
    let program = program.unwrap_or_else(|| panic!("{name} has not been built with {}", running.display()));
    program.into_os_string().into_string().unwrap()
}
