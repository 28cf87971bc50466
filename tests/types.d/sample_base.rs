//! The crate into which items of `sample.rs` move.

#[cfg(moved)]
mod private {
    #[derive(Clone)]
    pub struct Identifier(pub u64);

    pub enum Phase {
        Running,
        Stopped { code: u8 },
    }

    pub const fn removed() {}
}

#[cfg(moved)]
pub use private::*;

pub type Outcome<T, E> = Result<T, E>;

/// A namesake of a released type.
#[derive(Clone)]
pub struct Id(pub u64);
