//! Chooses among the headers of a row that was written without MACs.
//!
//! Such a header has only a checksum and the pool's log key. A host does not know the key, but XOR carries it along: the
//! parity of a header and a host's block can decode as a header with other fields, and so can a reconstruction from the
//! wrong disks. The row's other blocks tell them apart. The real header explains them all. A forgery would have to list
//! the real header as payload, with a checksum that depends on the key, or claim other disks than the segment has.
//!
//! With a disk missing or a stripe torn, two headers can explain a row equally well. Neither is then believed.

use gemel_array::MemberSet;
use gemel_array::geometry::StripeLayout;
use gemel_array::mutant::{self, Mutant};
use gemel_base::block_key::BlockKey;

use super::{Decoded, Found, HeaderSearch};
use crate::batch::{BatchHeader, BatchKind};
use crate::narrow;
use crate::shape::Shape;
use crate::stripe::{Blocks, StoredStripe};

impl HeaderSearch {
    /// Whether a release without MACs could have written this header.
    pub(super) fn is_plausible(&self, header: &BatchHeader, bytes: &[u8]) -> bool {
        let may_be_narrow = header.kind == BatchKind::Log && header.first_row > 0 && header.height == 1;
        let is_narrow_in = |members: &MemberSet| {
            may_be_narrow
                && self
                    .narrow_stripes(*members, header.first_row)
                    .any(|stripe| stripe.members() == header.members)
        };
        (header.kind == BatchKind::Checkpoint || header.acknowledged_through < header.number)
            && Shape::of(header) == Shape::default()
            && (self.memberships.contains(&header.members) || self.memberships.iter().any(is_narrow_in))
            // Bytes that decoding ignores would still change the checksum that the next header refers to.
            && header.encode().0 == bytes
    }

    /// As [`Self::strays`], in a pool that has no MAC key yet.
    pub(super) fn legacy_strays(&self, blocks: Blocks<'_>, row: u32) -> Vec<BatchHeader> {
        let mut legacy = Candidates::new(blocks, MemberSet::EMPTY);
        let mut direct = self.direct(blocks, row).peekable();
        let is_damaged = self.slots.iter().any(|slot| blocks(slot, row).is_none());
        let rebuilt =
            (is_damaged || direct.peek().is_some()).then(|| self.rebuilt(blocks, row, &self.memberships));
        for decoded in direct.chain(rebuilt.into_iter().flatten()) {
            if let Decoded::Legacy(found) = decoded {
                legacy.add(found);
            }
        }
        legacy.unrivalled().cloned().collect()
    }
}

/// The distinct headers that one row gives.
pub(super) struct Candidates<'a> {
    blocks: Blocks<'a>,
    /// The segment's members, as far as they are known.
    members: MemberSet,
    all: Vec<Candidate>,
}

struct Candidate {
    found: Found,
    /// Its own disk has it, so it does not rest on parity.
    is_read: bool,
    doubts: Doubts,
}

/// What speaks against a header, the most serious first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Doubts {
    /// The blocks in its rows that contradict it.
    contradictions: usize,
    /// The header or its parity could not be read.
    is_unconfirmed: bool,
    /// Its disks are neither the segment's nor a narrow stripe of them.
    is_misplaced: bool,
}

impl<'a> Candidates<'a> {
    pub(super) fn new(blocks: Blocks<'a>, members: MemberSet) -> Self {
        Self { blocks, members, all: Vec::new() }
    }

    pub(super) fn add(&mut self, found: Found) {
        let header = &found.header;
        if self.all.iter().any(|known| known.header() == header) {
            return;
        }
        let (layout, row) = (header.layout(), header.first_row);
        // A batch without MACs has no keyed checksums either.
        let key = BlockKey::default();
        let stripe = StoredStripe::new(header, self.blocks, &key);
        let is_read = (self.blocks)(layout.data_slot(0), row).is_some_and(|block| stripe.matches(0, &block));
        let has_parity = layout.parity_slot().is_some_and(|slot| (self.blocks)(slot, row).is_some());
        let full = (self.members != MemberSet::EMPTY).then(|| StripeLayout::new(self.members, 0));
        let narrow = full.into_iter().flat_map(|full| narrow::stripes(full, row));
        let mut expected = narrow.map(|stripe| stripe.members()).chain([self.members]);
        let doubts = Doubts {
            contradictions: stripe.contradictions(),
            is_unconfirmed: !(is_read && has_parity),
            is_misplaced: !expected.any(|members| members == header.members),
        };
        let doubts = if mutant::is(Mutant::LegacyHeaderBelieved) { Doubts::NONE } else { doubts };
        self.all.push(Candidate { found, is_read, doubts });
    }

    /// The headers that nothing speaks against. No reconstruction can compete with them.
    pub(super) fn undoubted(&self) -> impl Iterator<Item = &BatchHeader> {
        self.all.iter().filter(|candidate| candidate.doubts == Doubts::NONE).map(Candidate::header)
    }

    /// The accepted header that explains the row best.
    pub(super) fn best(&self, accept: &dyn Fn(&BatchHeader) -> bool) -> Option<Found> {
        let is_refuted = |candidate| self.all.iter().any(|other| other.refutes(candidate));
        let accepted =
            self.all.iter().filter(|candidate| accept(candidate.header()) && !is_refuted(candidate));
        let best = accepted.clone().min_by_key(|candidate| candidate.doubts)?;
        let is_ambiguous = accepted.filter(|other| other.doubts == best.doubts).count() > 1
            && !mutant::is(Mutant::AmbiguousHeaderBelieved);
        Some(Found { header: best.header().clone(), checksum: best.found.checksum, is_ambiguous })
    }

    /// The headers that no other one accounts for: those that beat all others on their disks, or are alone in the row.
    fn unrivalled(&self) -> impl Iterator<Item = &BatchHeader> {
        let is_unrivalled = |one: &&Candidate| {
            let mut others = self.all.iter().filter(|other| other.header() != one.header());
            let beats = |other: &Candidate| one.doubts < other.doubts || one.shared_disks(other) == 0;
            others.all(|other| one.doubts.contradictions == 0 && beats(other))
        };
        self.all.iter().filter(is_unrivalled).map(Candidate::header)
    }
}

impl Candidate {
    fn header(&self) -> &BatchHeader {
        &self.found.header
    }

    /// Whether this is an intact stripe, perhaps an old one, and `other` was made from its blocks.
    fn refutes(&self, other: &Self) -> bool {
        let is_intact = self.doubts.contradictions == 0 && !self.doubts.is_unconfirmed;
        let is_its_parity = other.is_read
            && self.header().layout().parity_slot() == Some(other.header().layout().data_slot(0));
        // One shared disk proves nothing: it may have missed the newer stripe.
        is_intact && self.doubts < other.doubts && (is_its_parity || self.shared_disks(other) > 1)
    }

    fn shared_disks(&self, other: &Self) -> usize {
        self.header().members.intersection(other.header().members).width()
    }
}

impl Doubts {
    const NONE: Self = Self { contradictions: 0, is_unconfirmed: false, is_misplaced: false };
}
