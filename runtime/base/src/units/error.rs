//! Defines the error for an invalid size or time.

/// The reason why a text is not a valid size or time. The message does not repeat the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    /// A size was expected, and the text is neither a size nor a time.
    #[error("expected a size such as 512KiB, 2GiB or 1.5GB, or a number of bytes")]
    NotASize,
    /// A time was expected, and the text is neither a size nor a time.
    #[error("expected a time such as 500ms, 5s or 1m30s")]
    NotATime,
    /// A size was expected, but the text is a time.
    #[error("this is a time, but a size such as 64MiB is expected")]
    TimeForSize,
    /// A time was expected, but the text is a size.
    #[error("this is a size, but a time such as 5s is expected")]
    SizeForTime,
    /// The time has the unit `M`, which may mean minutes or months.
    #[error("M is ambiguous: write m for minutes (5m), or months (5months)")]
    AmbiguousMonth,
    /// The value is not a whole number of the named unit.
    #[error("expected a whole number of {0}")]
    Fraction(&'static str),
    /// The value does not fit its type.
    #[error("the value is too large")]
    TooLarge,
}
