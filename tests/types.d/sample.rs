//! A crate with which `tests/it/public_items.rs` tests `tests/types`. It has three versions: `released`,
//! `moved` with compatible changes, and `broken` with incompatible ones.

#[cfg(not(moved))]
#[derive(Clone)]
pub struct Id(pub u64);
#[cfg(moved)]
pub use sample_base::{Identifier as Id, removed};

#[cfg(not(moved))]
pub enum State {
    Running,
    #[cfg(broken)]
    Paused,
    Stopped {
        code: u8,
        #[cfg(broken)]
        signal: u8,
    },
}
#[cfg(moved)]
pub type State = sample_base::Phase;

#[cfg(not(broken))]
type Size = u32;
#[cfg(broken)]
type Size = u64;

#[doc(hidden)]
pub const LIMIT: Size = 1;

#[cfg_attr(not(broken), derive(Clone))]
pub struct Limits {
    pub bytes: Size,
    #[cfg(not(broken))]
    pub id: Id,
    #[cfg(broken)]
    pub id: sample_base::Id,
    #[cfg(broken)]
    pub keys: u8,
}

impl Limits {
    pub fn fits(&self, bytes: Size) -> bool {
        bytes <= self.bytes
    }

    #[cfg(moved)]
    pub fn added() {}
}

pub struct Point(pub u8, #[cfg(broken)] ());

pub struct Handle {
    _private: u8,
    #[cfg(moved)]
    pub added: u8,
    #[cfg(broken)]
    _shared: std::rc::Rc<u8>,
}

#[non_exhaustive]
pub enum Open {
    First,
    #[cfg(moved)]
    Second,
}

pub trait Store {
    fn get(&self) -> Receipt;
    #[cfg(moved)]
    fn provided(&self) {}
    #[cfg(broken)]
    fn remove(&self);
}

use private::Receipt;
mod private {
    /// Programs can read this type, although they cannot name it.
    pub struct Receipt {
        #[cfg(not(broken))]
        pub number: u8,
        #[cfg(moved)]
        pub added: u8,
    }
}

#[cfg(released)]
pub fn parse(_text: &str) -> Result<u8, State> {
    Ok(0)
}
#[cfg(moved)]
pub fn parse(_renamed: &str) -> sample_base::Outcome<u8, sample_base::Phase> {
    Ok(0)
}
#[cfg(broken)]
pub fn parse(_text: &[u8]) -> Result<u8, State> {
    Ok(0)
}

#[cfg(released)]
pub fn removed() {}

#[cfg(not(released))]
#[cfg_attr(moved, non_exhaustive)]
pub enum NewChoice {
    First,
}

#[cfg(not(released))]
#[doc(hidden)]
pub struct NewRecord {
    pub number: u8,
    #[cfg(moved)]
    _private: u8,
}
