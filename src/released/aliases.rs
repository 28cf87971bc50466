//! Keeps the earlier names of renamed items. Each module here is exported from the module of the same name.

pub mod files {
    pub use crate::hosts::world::files::ExpectedContent as Replaces;
}

pub mod login {
    pub use crate::hosts::world::login::LoginStage as Met;
}

pub mod world {
    pub use crate::hosts::world::SshPortState as Door;
}
