//! The `gemel-csi` binary.

fn main() -> std::process::ExitCode {
    gemel_csi::run()
}
