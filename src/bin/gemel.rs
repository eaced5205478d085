//! The `gemel` binary: the command line.

fn main() -> std::process::ExitCode {
    gemel_version::register();
    gemel_setup::run_command_line()
}
