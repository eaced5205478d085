//! Units, versions, checksums, buffers and the runtime trait.

#[doc(hidden)]
pub use gemel_base::mutant_switch;
pub use gemel_base::seeded_bugs;

pub mod buffer {
    pub use gemel_base::buffer::{AlignedBuf, BufferPool, is_block_aligned};
}

pub mod checksum {
    pub use gemel_base::checksum::{Binder, Crc32, Crc32c};
}

pub mod clocks {
    pub use gemel_base::clocks::{Clocks, ExpiryCutoff, SteadyTime};

    #[deprecated(note = "renamed to `ExpiryCutoff`")]
    pub type CertainPast = ExpiryCutoff;
}

pub mod codec {
    pub use gemel_base::codec::{CutShort, Reader, Writer};
}

pub mod event {
    pub use crate::adapters::events::{Event, EventSink, discard};
    pub use gemel_base::event::Severity;
}

pub mod histogram {
    pub use gemel_base::histogram::{Histogram, LIMIT};
}

pub mod iscsi_name {
    pub use gemel_base::iscsi_name::{IscsiName, MAXIMUM_NAME_LENGTH, NameError};
}

pub mod mutant {
    pub use gemel_array::mutant::{Mutant, is};
}

pub mod runtime {
    pub use gemel_base::runtime::{Instant, Job, LocalBoxFuture, Runtime, RuntimeHandle, compute, yield_now};
}

pub mod signal {
    pub use gemel_base::signal::{Signal, Wait};
}

pub mod units {
    pub use gemel_base::units::{BLOCK_SIZE, BlockAddress, BlockIdentity, Version, VolumeId};
}
