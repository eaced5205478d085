//! The `gemel-witness` binary.

fn main() -> std::process::ExitCode {
    gemel_witness::run()
}
