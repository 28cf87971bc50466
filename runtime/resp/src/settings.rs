//! Defines how ACL users and function libraries are stored. Each of the two is a hash in the settings
//! namespace (`Namespace::settings`), with one field for each user or library.

use serde::{Deserialize, Serialize};

/// The key of the hash whose values are the text forms of [`crate::acl::User`].
pub const USERS: &str = "users";
/// The key of the hash whose values are [`Library`] in JSON.
pub const LIBRARIES: &str = "libraries";
/// The maximum total size of the values in each of the two hashes. Every pair keeps them in memory.
pub const MAX_BYTES: usize = 8 * 1024 * 1024;

/// A function library that `FUNCTION LOAD` has stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Library {
    /// The Lua source, including its `#!lua` line.
    pub source: String,
    /// The SHA-1 of the source.
    pub digest: String,
    /// The functions that the library registers.
    pub functions: Vec<Function>,
}

/// A function that a library registered with `redis.register_function`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    /// The name, which `FCALL` matches ignoring case.
    pub name: String,
    /// An optional description for `FUNCTION LIST`.
    pub description: Option<String>,
    /// The flags, such as `no-writes`. They are the same as in the first line of a script.
    pub flags: Vec<String>,
}
