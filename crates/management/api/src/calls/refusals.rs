//! Limits what refused calls can write to the event log.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use gemel_message::Message;

/// Recent refusals, counted per caller.
#[derive(Debug, Default)]
pub(super) struct Refusals(BTreeMap<String, (Instant, u32)>);

impl Refusals {
    /// Counts a refusal. `None` if it is over the limit and must not be logged; otherwise whether it is the last one
    /// that is logged.
    pub(super) fn count(&mut self, name: &str, now: Instant) -> Option<bool> {
        self.0.retain(|_, (since, _)| now.duration_since(*since) < REFUSALS_TIME);
        let (_, count) = self.0.entry(name.to_owned()).or_insert((now, 0));
        *count = count.saturating_add(1);
        (*count <= MAX_REFUSALS).then_some(*count == MAX_REFUSALS)
    }
}

/// Truncates text from a refused call, which can be arbitrarily long.
pub(super) fn shortened(text: &str) -> String {
    match text.char_indices().nth(MAX_REFUSED) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Truncates the reason for a refusal. A truncated reason cannot be translated.
pub(super) fn shortened_message(reason: Message) -> Message {
    if reason.chars().nth(MAX_REFUSED).is_some() { Message::plain(shortened(&reason)) } else { reason }
}

/// Maximum number of refusals logged per caller within [`REFUSALS_TIME`].
const MAX_REFUSALS: u32 = 10;
const REFUSALS_TIME: Duration = Duration::from_secs(10 * 60);
/// Maximum number of characters logged of a refused action, and of the reason.
const MAX_REFUSED: usize = 300;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_message::message;

    #[test]
    fn repeated_refusals_do_not_flood_the_log() {
        let (mut refusals, start) = (Refusals::default(), Instant::now());
        let noted = |refusals: &mut Refusals, name: &str, now| {
            (0..10_000).filter_map(|_| refusals.count(name, now)).collect::<Vec<_>>()
        };
        let first = noted(&mut refusals, "mallory", start);
        assert_eq!(first.len(), MAX_REFUSALS as usize);
        assert!(!first[0] && first.last() == Some(&true), "{first:?}");
        assert_eq!(refusals.count("anne", start), Some(false), "other callers are logged");
        assert_eq!(refusals.count("mallory", start + REFUSALS_TIME), Some(false), "the limit expires");
        assert_eq!(refusals.0.len(), 1, "idle callers are forgotten");
    }

    #[test]
    fn refused_text_is_truncated() {
        assert_eq!(shortened("volume delete data"), "volume delete data");
        let long = shortened(&"é".repeat(60_000));
        assert_eq!((long.chars().count(), long.ends_with('…')), (MAX_REFUSED + 1, true));
        assert_eq!(shortened_message(message!("call-unknown", name = "x")).id(), "call-unknown");
        let long = shortened_message(message!("call-unknown", name = "x".repeat(60_000)));
        assert_eq!((long.id(), long.chars().count()), ("", MAX_REFUSED + 1));
    }
}
