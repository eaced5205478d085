//! Disks: the trait, the I/O engines and encryption.

pub use gemel_disk::open::open;
pub use gemel_disk::{
    Disk, DiskError, DiskErrorKind, DiskFuture, DiskProperties, Engine, EnginePreference, Inspect, OpenError,
    OpenOptions, Opened, Operation, Prepare, SharedDisk, assert_transfer, is_rotational,
};

pub mod encrypted {
    pub use gemel_disk::encrypted::{EncryptedDisk, InitialKey, erase, read_record};

    #[deprecated(note = "renamed to `InitialKey`")]
    pub type Fresh = InitialKey;

    pub mod cipher {
        pub use gemel_disk::encrypted::cipher::{Cipher, DataKey};
    }

    pub mod hctr2 {
        pub use gemel_disk::encrypted::hctr2::{Hctr2, KEY_BYTES};
    }

    pub mod record {
        pub use gemel_disk::encrypted::record::{
            DATA_START, KeyName, PoolKey, RECORD_BYTES, RECORD_OFFSETS, RECORD_VERSION, Record, RecordError,
            StoredRecord, WrapNonce,
        };

        #[deprecated(note = "renamed to `StoredRecord`")]
        pub type Found = StoredRecord;
    }
}

pub mod engine {
    pub use gemel_disk::engine::{Engine, EngineError, EnginePreference, SharedDisk};
}

pub mod file {
    pub use gemel_disk::file::{Allocation, CreateError, available_bytes, create};
}

pub mod open {
    pub use gemel_disk::open::{OpenError, OpenOptions, OpenRefusal, Opened, open};
}

pub mod signature {
    pub use gemel_disk::signature::{find, wipe};
}

pub mod threads {
    pub use gemel_disk::threads::ThreadEngine;
}

pub mod uring {
    pub use gemel_disk::uring::UringEngine;
}
