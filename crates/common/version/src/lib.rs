//! The version and the commit of this build. Whatever depends on this crate is rebuilt after each commit.

/// Makes `--version` name the commit. Each program calls this first.
pub fn register() {
    gemel_service::program::set_version(concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("COMMIT"), ")"));
}
