//! Finds the pairs that reach the keys of a namespace, and whether these keys need a password.

use dkc_base::ids::Namespace;
use dkc_cluster::config::{Pair, Protocol};

/// Returns whether the namespace is one of the pair's databases 1 to 15.
pub(crate) fn has_database(pair: &Pair, namespace: &Namespace) -> bool {
    pair.protocol == Protocol::Redis && namespace.number_in(&pair.namespace).is_some_and(|number| number > 0)
}

/// Returns whether the namespace has Redis databases, and no pair names one of them. Such a pair may belong
/// to another application, whose keys the namespace's quota must not evict.
pub(crate) fn owns_databases(pairs: &[&Pair], namespace: &Namespace) -> bool {
    let owner =
        pairs.iter().find(|pair| pair.namespace == *namespace && pair.other_databases().next().is_some());
    owner.is_some_and(|owner| !pairs.iter().any(|other| has_database(owner, &other.namespace)))
}

/// Returns whether every pair on a TCP port that reaches the keys has a password. If no pair names the
/// namespace, the Redis pairs that have it as a database reach it.
pub(crate) fn is_protected<'p>(pairs: impl Iterator<Item = &'p Pair>, namespace: &Namespace) -> bool {
    let (mut reaching, others): (Vec<_>, Vec<_>) =
        pairs.filter(|pair| !pair.is_on_socket()).partition(|pair| pair.namespace == *namespace);
    if reaching.is_empty() {
        reaching.extend(others.into_iter().filter(|pair| has_database(pair, namespace)));
    }
    !reaching.is_empty() && reaching.iter().all(|pair| pair.password_sha256.is_some())
}
