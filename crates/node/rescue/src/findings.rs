//! What both commands report: the outcome, warnings and lost ranges.

use serde::Serialize;

/// How much of the data is there, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// Every block was read and verified.
    Whole,
    /// No problem is known, but the data was not read.
    Unchecked,
    /// Some data is lost, or may be outdated or inconsistent.
    Partial,
    /// Nothing can be read.
    Failed,
}

impl Outcome {
    /// The outcome as far as these warnings decide it.
    pub(crate) fn of_warnings<'w>(warnings: impl IntoIterator<Item = &'w Warning>) -> Self {
        if warnings.into_iter().any(|warning| warning.is_partial) { Self::Partial } else { Self::Whole }
    }
}

/// Something that the administrator should know before trusting the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Warning {
    /// A stable name for scripts.
    pub kind: &'static str,
    /// What was found, and what to do.
    pub message: String,
    /// Whether it makes the outcome partial.
    #[serde(rename = "partial")]
    pub is_partial: bool,
}

impl Warning {
    /// A warning that leaves the outcome as it is.
    pub(crate) fn note(kind: &'static str, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), is_partial: false }
    }

    /// A warning that makes the outcome partial.
    pub(crate) fn partial(kind: &'static str, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), is_partial: true }
    }
}

/// Bytes of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ByteRange {
    /// The first byte.
    pub offset: u64,
    /// The number of bytes.
    pub length: u64,
}

impl ByteRange {
    /// The byte after the range.
    pub fn end(&self) -> u64 {
        self.offset + self.length
    }
}

/// The lost ranges of a volume or snapshot, in bounded memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Losses {
    /// Their total length.
    pub bytes: u64,
    /// How many there are. Adjacent ranges count as one.
    pub range_count: u64,
    /// The first hundred.
    pub ranges: Vec<ByteRange>,
    /// The last range, which the next one may extend.
    #[serde(skip)]
    open: Option<ByteRange>,
}

impl Losses {
    /// Adds a range after all earlier ones. Returns the previous range if this one does not extend it.
    pub(crate) fn add(&mut self, range: ByteRange) -> Option<ByteRange> {
        self.bytes += range.length;
        if let Some(open) = self.open.as_mut().filter(|open| open.end() == range.offset) {
            open.length += range.length;
            return None;
        }
        let previous = self.close();
        self.open = Some(range);
        previous
    }

    /// Counts and returns the last range. Call it after the last [`Self::add`].
    pub(crate) fn close(&mut self) -> Option<ByteRange> {
        let range = self.open.take()?;
        self.range_count += 1;
        if self.ranges.len() < MAX_KEPT_RANGES {
            self.ranges.push(range);
        }
        Some(range)
    }

    pub(crate) fn outcome(&self) -> Outcome {
        if self.bytes == 0 { Outcome::Whole } else { Outcome::Partial }
    }
}

const MAX_KEPT_RANGES: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_ranges_are_joined_and_only_the_first_are_kept() {
        let (mut losses, mut closed) = (Losses::default(), Vec::new());
        for offset in (0..1000).flat_map(|pair| [pair * 10, pair * 10 + 2]) {
            closed.extend(losses.add(ByteRange { offset, length: 2 }));
        }
        closed.extend(losses.close());
        assert_eq!(closed, Vec::from_iter((0..1000).map(|pair| ByteRange { offset: pair * 10, length: 4 })));
        assert_eq!((losses.bytes, losses.range_count), (4000, 1000));
        assert_eq!(losses.ranges, closed[..MAX_KEPT_RANGES]);
    }
}
