//! Where users and functions are kept: a hash for each in `Namespace::settings`, with a field for each name.

use serde::{Deserialize, Serialize};

/// The key whose values are texts of `acl::User`.
pub const USERS: &str = "users";
/// The key whose values are the JSON of `Library`.
pub const LIBRARIES: &str = "libraries";
/// Of each of the two, which a pair keeps in its memory.
pub const MAX_BYTES: usize = 8 * 1024 * 1024;

/// What `FUNCTION LOAD` has made of some code.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Library {
    /// With its first line.
    pub source: String,
    /// Its SHA-1.
    pub digest: String,
    /// What it registers.
    pub functions: Vec<Function>,
}

/// One `redis.register_function`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    /// Called in any case.
    pub name: String,
    /// For people.
    pub description: Option<String>,
    /// As those of a script's first line.
    pub flags: Vec<String>,
}
