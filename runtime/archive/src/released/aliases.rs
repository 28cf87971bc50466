//! Keeps the earlier names of renamed items. Each module here is exported from the module of the same name.

pub mod root {
    pub use crate::{
        BackupEntry as Found, BackupLocation as Place, BackupProgress as Progress, ChunkOptions as Form,
        RecordCounts as Counted, UnfinishedBackup as Unfinished,
    };
}

pub mod seal {
    pub use crate::seal::{EncryptingWriter as Sealed, PlaintextReader as Opened};
}

pub mod store {
    pub use crate::store::BackupLocation as Place;
}
