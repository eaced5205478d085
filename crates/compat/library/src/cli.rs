//! The command line, `gemel`.

pub use gemel_setup::run_command_line as run;
