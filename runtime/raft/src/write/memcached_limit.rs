//! Applies `memcached_value_max_bytes` to memcached's `append` and `prepend`, whose result only the tablet
//! knows.
//!
//! A log entry carries one limit for all its values. An entry with such a command gets the memcached limit,
//! so it must have no write that the lower limit would change.

use dkc_kv::{StoreMode, Write};

fn extends_value(write: &Write) -> bool {
    use StoreMode::{Append, AppendIf, Prepend, PrependIf};
    matches!(write, Write::Store { mode: Append | AppendIf(_) | Prepend | PrependIf(_), .. })
}

fn needs_full_limit(write: &Write, limit_bytes: usize) -> bool {
    match write {
        Write::Store { value, .. } => value.len() > limit_bytes && !extends_value(write),
        Write::Operations(all) => all.record_to_read().is_none(),
        Write::Effects(_) | Write::Standby(_) | Write::Layout(_) | Write::LoadTable { .. } => true,
        _ => false,
    }
}

/// Moves the requests that cannot share an entry with an earlier one to the end, and returns the number of
/// the others. `any_write` tests the writes of a request, which stay together.
pub(crate) fn separate<R>(
    requests: &mut [R],
    any_write: impl Fn(&R, &dyn Fn(&Write) -> bool) -> bool,
    limit_bytes: usize,
) -> usize {
    let extends = |request: &R| any_write(request, &extends_value);
    let needs_more = |request: &R| any_write(request, &|write| needs_full_limit(write, limit_bytes));
    let Some(first) = requests.iter().position(extends) else { return requests.len() };
    let is_limited = !requests[..=first].iter().any(needs_more);
    let must_wait =
        |request: &R| if is_limited { needs_more(request) } else { extends(request) && !needs_more(request) };
    requests.sort_by_cached_key(must_wait);
    requests.partition_point(|request| !must_wait(request))
}

/// Whether the entry of these writes gets the memcached limit.
pub(crate) fn applies_to<'w>(
    mut writes: impl Iterator<Item = &'w Write> + Clone,
    limit_bytes: usize,
) -> bool {
    writes.clone().any(extends_value) && !writes.any(|write| needs_full_limit(write, limit_bytes))
}

#[cfg(test)]
mod tests {
    use dkc_kv::{Expiry, Key};

    use super::*;

    #[test]
    fn an_append_shares_no_entry_with_a_value_above_the_memcached_limit() {
        let store = |mode, bytes: usize| {
            let key = Key { namespace: Default::default(), bytes: "k".into() };
            Write::Store { key, mode, flags: 0, expiry: Expiry::Never, value: vec![0; bytes].into() }
        };
        let (append, small, large) =
            (store(StoreMode::Append, 1), store(StoreMode::Set, 10), store(StoreMode::Set, 11));
        for (mut writes, count, is_limited) in [
            (vec![&small, &append, &small, &large], 3, true),
            (vec![&append, &large, &append, &large], 2, true),
            (vec![&large, &append, &small, &append, &large], 3, false),
            (vec![&small, &small], 2, false),
        ] {
            assert_eq!(separate(&mut writes, |write, test| test(write), 10), count);
            assert_eq!(applies_to(writes[..count].iter().copied(), 10), is_limited);
        }
    }
}
