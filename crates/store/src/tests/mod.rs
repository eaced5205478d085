//! Tests of the store: of its state without disks, of pools that are short of space, and of disks that are replaced.

pub(crate) mod healing;
mod large;
mod mutants;
mod peer_space;
mod recovery;
pub(crate) mod space;
pub(crate) mod versions;
