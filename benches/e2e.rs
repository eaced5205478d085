//! The end-to-end benchmark, `gemel-e2e-bench`. It starts in this package, so that Cargo builds the programs for it.

fn main() -> std::process::ExitCode {
    gemel_e2e_bench::main()
}
