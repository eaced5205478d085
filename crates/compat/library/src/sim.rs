//! The simulator: a seeded scheduler, disks with faults, and the store's world.

mod with_options;

pub mod disk {
    pub use gemel_testkit::disk::{Latency, SimulatedDisk};
}

pub mod executor {
    pub use gemel_testkit::executor::{Executor, Stuck, World};
}

pub mod fault {
    pub use gemel_testkit::fault::{Counters, Effect, Fault, Frequency};
}

pub mod linearizability {
    pub use gemel_testkit::linearizability::{Action, Event, Step, first_contradiction, is_linearizable};
}

pub mod medium {
    pub use gemel_testkit::medium::{FlushGroup, MediumCopy, SimulatedMedium};
}

pub mod memory_store {
    pub use gemel_testkit::memory_store::MemoryStore;
}

pub mod random {
    pub use gemel_testkit::random::Random;
}

pub mod rescue_world {
    pub mod damage {
        pub use gemel_rescue_sim::damage::{Kind, places_of, rescue};
    }

    pub mod image {
        pub use gemel_rescue_sim::image::{Image, survey};
    }

    pub mod oracle {
        pub use gemel_rescue_sim::oracle::{Trust, Verdict, check, view_report};
    }

    pub mod sample {
        pub use gemel_rescue_sim::sample::{Sample, Shape};
    }

    pub mod writer {
        pub use gemel_rescue_sim::writer::{Contents, SEGMENT_BYTES, STAMP, VOLUME_BYTES, block};

        pub use crate::sim::with_options::Writer;
    }
}

pub mod spindle {
    pub use gemel_testkit::spindle::Spindle;
}

pub mod store_world {
    pub use gemel_store_sim::{ENCRYPTED_SEEDS, GROWING_SEEDS, Report, TREE_SEEDS, Theme, run, run_theme};

    pub use super::with_options::options_in_a_pair;
}
