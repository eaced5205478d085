//! Logging setup.

/// Logs to standard error, which the service manager collects. `GEMEL_LOG` sets the level.
pub fn start() {
    let filter = tracing_subscriber::EnvFilter::try_from_env("GEMEL_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("info"));
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(false).init();
}
