//! Scales the sizes of the store's files, levels and steps by one factor. Tests thus reach the shape of a
//! large store with little data.

/// The environment variable with which a test gives its child process another factor.
#[cfg(test)]
pub(crate) const FACTOR_VARIABLE: &str = "DKCD_TEST_SCALE";

/// Returns a size that is given for a real server, in the scale of this process.
#[cfg(test)]
pub(crate) fn scaled(bytes: u64) -> u64 {
    static FACTOR: std::sync::LazyLock<u64> = std::sync::LazyLock::new(|| {
        std::env::var(FACTOR_VARIABLE).map_or(16, |factor| factor.parse().unwrap())
    });
    bytes / *FACTOR
}

#[cfg(not(test))]
pub(crate) fn scaled(bytes: u64) -> u64 {
    bytes
}
