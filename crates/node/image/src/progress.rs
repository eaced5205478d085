//! The progress of a transfer on standard error: one updating line on a terminal, or else a line every few seconds.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use gemel_rpc::size::show as show_size;

/// Reports the progress of an operation.
pub struct Progress {
    what: &'static str,
    total_bytes: u64,
    moved_bytes: u64,
    began: Instant,
    reported_at: Instant,
    is_terminal: bool,
}

impl Progress {
    /// Starts an operation on `total_bytes`; zero if the size is unknown.
    pub fn new(what: &'static str, total_bytes: u64) -> Self {
        let is_terminal = std::io::stderr().is_terminal();
        Self {
            what,
            total_bytes,
            moved_bytes: 0,
            began: Instant::now(),
            reported_at: Instant::now(),
            is_terminal,
        }
    }

    /// Records the current offset, and the bytes of data transferred since the last call.
    pub fn at(&mut self, offset: u64, moved_bytes: u64) {
        self.moved_bytes += moved_bytes;
        let period = if self.is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL };
        if self.reported_at.elapsed() >= period {
            self.reported_at = Instant::now();
            match (u128::from(offset) * 100).checked_div(u128::from(self.total_bytes)) {
                Some(percent) if self.moved_bytes == 0 => self.print_line(&format!("{percent} %"), false),
                Some(percent) => self.print_line(&format!("{percent} %, {}", self.moved()), false),
                None => self.print_line(&self.moved(), false),
            }
        }
    }

    /// Finishes, and returns the bytes of data transferred.
    pub fn done(self) -> u64 {
        if self.is_terminal {
            self.print_line(&self.moved(), true);
        }
        self.moved_bytes
    }

    fn moved(&self) -> String {
        let seconds = self.began.elapsed().as_secs().max(1);
        format!("{} of data, {}/s", show_size(self.moved_bytes), show_size(self.moved_bytes / seconds))
    }

    fn print_line(&self, text: &str, is_last: bool) {
        let mut output = std::io::stderr().lock();
        let (begin, end) = match (self.is_terminal, is_last) {
            (true, false) => ("\r\x1b[K", ""),
            (true, true) => ("\r\x1b[K", "\n"),
            (false, _) => ("", "\n"),
        };
        // Progress is not essential, so write errors are ignored.
        let _ = write!(output, "{begin}{} {text}{end}", self.what).and_then(|()| output.flush());
    }
}

const TERMINAL_INTERVAL: Duration = Duration::from_millis(500);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
