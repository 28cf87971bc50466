//! Changes fields of a type that can grow, for which Rust has no struct update syntax.

/// `changed!(value, field: new, other)` returns the value with these fields replaced.
macro_rules! changed {
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
    ($base:expr, $($field:ident $(: $value:expr)?),+) => {{
        let mut changed = $base;
        $(changed.$field = changed!(@value $field $($value)?);)+
        changed
    }};
}
