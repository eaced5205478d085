//! What a volume, snapshot or file should read as. Each page names the write that made it, so the model keeps no data.

use std::ops::Range;
use std::sync::LazyLock;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// The states of which one must be read, as a whole. There are several if a snapshot's instant or a command's outcome is not
/// known, and none if the model knows nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Contents(Vec<Vec<Write>>);

#[derive(Clone, Debug, PartialEq)]
pub struct Write {
    pub pages: Range<u64>,
    pub pattern: Pattern,
    pub number: u32,
    /// Otherwise each of its pages may also have its former data.
    pub is_acknowledged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pattern {
    Zeros,
    Random,
    /// Compresses well.
    Text,
    /// Ends in its own CRC-32, like the pages of some databases.
    Sealed,
}

impl Contents {
    pub fn blank() -> Self {
        Self(vec![vec![]])
    }

    pub fn is_known(&self) -> bool {
        !self.0.is_empty()
    }

    pub fn with(mut self, write: &Write) -> Self {
        self.0.iter_mut().for_each(|state| state.push(write.clone()));
        self
    }

    /// The same with zeros from this offset on.
    pub fn cut_at(self, bytes: u64) -> Self {
        self.with(&Write {
            pages: bytes / PAGE..u64::MAX,
            pattern: Pattern::Zeros,
            number: 0,
            is_acknowledged: true,
        })
    }

    pub fn or(mut self, other: &Self) -> Self {
        if !self.is_known() || !other.is_known() {
            return Self::default();
        }
        for state in &other.0 {
            if !self.0.contains(state) {
                self.0.push(state.clone());
            }
        }
        self
    }

    /// While it is overwritten with `other`, page by page.
    pub fn mixed_with(self, other: &Self) -> Self {
        let writes = Self::blank().cut_at(0).0.into_iter().chain(other.0.clone()).flatten();
        writes.fold(self, |mixed, write| mixed.with(&Write { is_acknowledged: false, ..write }))
    }

    /// The same with these pages of `source`. Unless the copy `is_acknowledged`, each may also have its former data.
    pub fn with_copy(&self, source: &Self, pages: &Range<u64>, is_acknowledged: bool) -> Self {
        let zeros = Write { pages: pages.clone(), pattern: Pattern::Zeros, number: 0, is_acknowledged };
        let copied = |write: &Write| Write {
            pages: write.pages.start.max(pages.start)..write.pages.end.min(pages.end),
            is_acknowledged: is_acknowledged && write.is_acknowledged,
            ..*write
        };
        let both = |history: &Vec<Write>, from: &Vec<Write>| {
            Vec::from_iter(history.iter().cloned().chain([zeros.clone()]).chain(from.iter().map(copied)))
        };
        Self(self.0.iter().flat_map(|history| source.0.iter().map(|from| both(history, from))).collect())
    }

    /// The first page of `data` that is wrong, in the state that matches longest.
    pub fn first_difference(&self, data: &[u8]) -> Option<u64> {
        let difference = |state: &Vec<Write>| {
            (0..)
                .zip(data.chunks(PAGE as usize))
                .find(|(page, data)| !matches(state, *page, data))
                .map(|(page, _)| page)
        };
        self.0.iter().rev().map(difference).collect::<Option<Vec<u64>>>()?.into_iter().max()
    }
}

impl Write {
    pub fn data(&self) -> Vec<u8> {
        Vec::from_iter(self.pages.clone().map(|page| self.page(page))).concat()
    }

    fn page(&self, page: u64) -> Vec<u8> {
        let mut data = match self.pattern {
            Pattern::Zeros => return ZEROS.to_vec(),
            Pattern::Text => vec![b't'; ZEROS.len()],
            _ => NOISE[(page as usize * 61 + self.number as usize) % ZEROS.len()..][..ZEROS.len()].to_vec(),
        };
        let head = format!("{MARK}{} page {page}\n", self.number);
        data[..head.len()].copy_from_slice(head.as_bytes());
        if self.pattern == Pattern::Sealed {
            let (body, end) = data.split_at_mut(ZEROS.len() - 4);
            end.copy_from_slice(&crc32fast::hash(body).to_le_bytes());
        }
        data
    }
}

/// What the page at the start of `data` says about itself.
pub fn describe(data: &[u8]) -> String {
    match String::from_utf8_lossy(&data[..data.len().min(40)]).lines().next() {
        Some(head) if head.starts_with(MARK) => head.to_owned(),
        _ if data.starts_with(&ZEROS) => "zeros".to_owned(),
        _ => "data that no host wrote".to_owned(),
    }
}

fn matches(state: &[Write], page: u64, data: &[u8]) -> bool {
    for write in state.iter().rev().filter(|write| write.pages.start <= page && page < write.pages.end) {
        let is_equal = write.page(page) == data;
        if is_equal || write.is_acknowledged {
            return is_equal;
        }
    }
    data == ZEROS
}

pub const PAGE: u64 = 4096;
/// The start of every page that is not zeros.
pub const MARK: &str = "host write ";
pub static ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];
pub static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut noise = vec![0; 2 * ZEROS.len()];
    ChaCha8Rng::seed_from_u64(0).fill_bytes(&mut noise);
    noise
});
