//! Computes how long a certificate remains valid, and describes its expiry for messages.

const DAY_S: i64 = 86_400;

/// Returns the whole days until `until_s`, rounded down. The result is negative once that time has passed.
pub(crate) fn days_left(until_s: i64, now_s: i64) -> i64 {
    (until_s - now_s).div_euclid(DAY_S)
}

/// Describes a certificate that expires in `days` days. `None` means that no certificate could be read.
pub(crate) fn describe_certificate(days: Option<i64>) -> String {
    match days {
        None => "has no readable certificate".into(),
        Some(..0) => "its certificate has expired: new connections fail".into(),
        Some(0) => "its certificate expires within a day".into(),
        Some(1) => "its certificate expires in 1 day".into(),
        Some(days) => format!("its certificate expires in {days} days"),
    }
}
