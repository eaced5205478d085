//! The `gemeld` binary: the storage service.

/// The data path makes many short-lived objects of few sizes, on one thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

// Benchmarks build this program with the features of the package's tests.
#[cfg(not(debug_assertions))]
const _: () = assert!(!gemel_base::mutant::ENABLED, "an optimized build must not contain seeded bugs");

fn main() -> std::process::ExitCode {
    gemel_version::register();
    gemel_daemon::run()
}
