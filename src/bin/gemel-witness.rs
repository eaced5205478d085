//! The `gemel-witness` binary.

fn main() -> std::process::ExitCode {
    gemel_version::register();
    gemel_witness::run()
}
