//! The reasons for refusing a size or a time.

/// Why a text is not a valid size or time. The message does not repeat the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    /// Neither a size nor a time, where a size is wanted.
    #[error("expected a size such as 512KiB, 2GiB or 1.5GB, or a number of bytes")]
    NotASize,
    /// Neither a size nor a time, where a time is wanted.
    #[error("expected a time such as 500ms, 5s or 1m30s")]
    NotATime,
    /// A time where a size is wanted.
    #[error("this is a time, but a size such as 64MiB is expected")]
    TimeForSize,
    /// A size where a time is wanted.
    #[error("this is a size, but a time such as 5s is expected")]
    SizeForTime,
    /// A capital `M` in a parameter, where people mean minutes but flags read months.
    #[error("M is ambiguous: write m for minutes, or months")]
    AmbiguousMonth,
    /// The value is not a whole number of the named unit.
    #[error("expected a whole number of {0}")]
    Fraction(&'static str),
    /// The value does not fit its type.
    #[error("the value is too large")]
    TooLarge,
}
