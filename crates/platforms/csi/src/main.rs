//! The `gemel-csi` binary.

fn main() -> std::process::ExitCode {
    gemel_version::register();
    gemel_csi::run()
}
