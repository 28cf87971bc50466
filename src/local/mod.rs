//! The files on the operator's machine: the inventory's directory, and the certificate authorities in it.

pub(crate) mod authority;
pub mod store;
pub(crate) mod stored_texts;
