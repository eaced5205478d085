//! The witness, `gemel-witness`.

pub use gemel_witness::run;

pub mod config {
    pub use gemel_witness::config::{Config, ConfigError, DEFAULT_PATH};
}
