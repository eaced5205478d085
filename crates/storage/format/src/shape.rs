//! Where a batch's stripe lies, beyond what its number and its members say. Pool format 6 stores this in the address of the
//! header's first entry, which holds the MACs. It is zero in earlier formats.

use gemel_array::MemberSet;
use gemel_array::geometry::StripeLayout;
use gemel_base::units::BlockAddress;

use super::batch::{BatchHeader, Entry};
use super::mac;

/// The shape of a batch's stripe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// The position of the parity disk among the members, if the batch number does not determine it.
    pub rotation: Option<u8>,
    /// Whether later stripes may continue its row.
    pub is_shared: bool,
    /// Whether it continues a [shared row](super::narrow).
    pub is_beside: bool,
    /// The members that earlier stripes take in the row that it continues, or else in the shared row above it.
    pub taken: u8,
    /// Whether it has double parity. It then has a rotation.
    pub is_double: bool,
}

impl Shape {
    /// The shape that a header records.
    pub fn of(header: &BatchHeader) -> Self {
        let own = header.entries.first().filter(|entry| entry.volume == mac::blank_entry().volume);
        let [rotation, taken, flags, ..] = own.map_or(0, |entry| entry.address.0).to_le_bytes();
        Self {
            rotation: rotation.checked_sub(1),
            is_shared: flags & 1 != 0,
            is_beside: flags & 2 != 0,
            is_double: flags & 4 != 0,
            taken,
        }
    }

    /// This shape for a stripe with `layout`. With single parity, the batch number determines the rotation.
    pub fn with_layout(self, layout: StripeLayout) -> Self {
        let is_double = layout.q_slot().is_some();
        Self { is_double, rotation: is_double.then_some(layout.rotation()), ..self }
    }

    /// The layout of batch `number` across `members`.
    pub fn layout(self, members: MemberSet, number: u64) -> StripeLayout {
        let rotation = self.rotation.map_or(number, u64::from);
        if self.is_double {
            StripeLayout::double(members, rotation)
        } else {
            StripeLayout::new(members, rotation)
        }
    }

    /// The first entry of a header with this shape.
    pub fn entry(self) -> Entry {
        let flags = u8::from(self.is_shared) | u8::from(self.is_beside) << 1 | u8::from(self.is_double) << 2;
        let bytes = [self.rotation.map_or(0, |rotation| rotation + 1), self.taken, flags, 0];
        Entry { address: BlockAddress(u32::from_le_bytes(bytes).into()), ..mac::blank_entry() }
    }
}
