//! The files on the operator's machine: the inventory's directory, and the certificate authorities in it.

pub(crate) mod authority;
pub(crate) mod store;
