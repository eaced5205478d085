//! The faults that the walk finds and that are not fixed yet. They are counted in each summary, and fail no run.
//!
//! A test replays each saved walk, and fails when the fault is gone. Then remove its entry, and move the walk to `walks/fixed`.

/// A known fault of the product.
pub struct OpenFault {
    /// The whole signature of its violation.
    pub signature: &'static str,
    /// The file in `walks/open` that shows it.
    pub walk: &'static str,
    /// What goes wrong.
    pub summary: &'static str,
}

/// All of them.
pub const OPEN_FAULTS: &[OpenFault] = &[];
