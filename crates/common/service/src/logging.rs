//! Logging setup. Guarantee: a record is one line without control characters, whatever its message and fields contain.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use super::terminal;

/// Logs to standard error, which the service manager collects. `GEMEL_LOG` sets the level.
pub fn start() {
    let filter = tracing_subscriber::EnvFilter::try_from_env("GEMEL_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("info"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| Records(io::stderr().lock(), &HAS_ENDED))
        .with_ansi(false)
        .init();
}

/// Drops all later records, so that a fatal error stays the last line although other threads are still running.
pub fn end() {
    HAS_ENDED.store(true, Ordering::Relaxed);
}

/// Read under the lock of standard error, which orders it.
static HAS_ENDED: AtomicBool = AtomicBool::new(false);

/// Escapes records, and drops them once the flag is set. The subscriber passes each one in a single write.
struct Records<W>(W, &'static AtomicBool);

impl<W: Write> Write for Records<W> {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(record.strip_suffix(b"\n").unwrap_or(record));
        if !self.1.load(Ordering::Relaxed) {
            self.0.write_all((terminal::line(&text) + "\n").as_bytes())?;
        }
        Ok(record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_one_line_and_none_follows_a_fatal_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let writer = std::sync::Mutex::new(Records(file.reopen().unwrap(), &HAS_ENDED));
        let subscriber = tracing_subscriber::fmt().with_writer(writer).with_ansi(false).finish();
        tracing::subscriber::with_default(subscriber, || {
            tracing::warn!(path = %"/x\n\u{1b}c", "a\r\nb");
            crate::program::print_error("test", "fatal");
            tracing::warn!("late");
        });
        let text = std::fs::read_to_string(file.path()).unwrap();
        assert!(text.ends_with("a\\r\\nb path=/x\\n\\u{1b}c\n") && text.lines().count() == 1, "{text:?}");
    }
}
