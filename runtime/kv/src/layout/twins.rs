//! Maps the names of a namespace between its two layouts, and defines the refusal that forwards a request.
//!
//! A twin's *family* is the namespace itself, its databases 1 to 15 and the settings namespace of each.

use dkc_base::ids::{BadWord, Namespace, split_database};
use serde::{Deserialize, Serialize};

/// The two names under which the same data can be stored.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Twins {
    /// The name with a tag, such as `{app}`.
    pub one_slot: Namespace,
    /// The name without a tag, such as `app`.
    pub spread: Namespace,
}

/// The twin that answers requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Serving {
    /// [`Twins::one_slot`] serves.
    OneSlot,
    /// [`Twins::spread`] serves.
    Spread,
    /// A switch is under way, so requests for both must be retried.
    Neither,
}

impl Serving {
    /// Returns the layout that this name has.
    pub fn of(namespace: &Namespace) -> Serving {
        if namespace.tag_hash().is_some() { Serving::OneSlot } else { Serving::Spread }
    }

    /// Returns the other twin. `Neither` stays the same.
    pub fn other(self) -> Serving {
        match self {
            Serving::OneSlot => Serving::Spread,
            Serving::Spread => Serving::OneSlot,
            Serving::Neither => Serving::Neither,
        }
    }
}

impl Twins {
    /// Pairs a name with the same name with or without braces. Fails if that name is invalid.
    pub fn of(namespace: &Namespace) -> Result<Twins, BadWord> {
        let name = namespace.owner();
        Ok(match namespace.tag() {
            Some(_) => Twins { one_slot: name.parse()?, spread: name.replace(['{', '}'], "").parse()? },
            None => Twins { one_slot: format!("{{{name}}}").parse()?, spread: name.parse()? },
        })
    }

    /// Returns the name of one twin, or `None` for `Neither`.
    pub fn name(&self, twin: Serving) -> Option<&Namespace> {
        match twin {
            Serving::OneSlot => Some(&self.one_slot),
            Serving::Spread => Some(&self.spread),
            Serving::Neither => None,
        }
    }

    /// Returns the twin to whose family the namespace belongs, if any.
    pub fn side_of(&self, namespace: &Namespace) -> Option<Serving> {
        let side = Serving::of(namespace);
        let (name, first) = (namespace.owner(), self.name(side)?.as_str());
        (name == first || split_database(name).is_some_and(|(owner, _)| owner == first)).then_some(side)
    }

    /// Returns the name that a member of either family has in the family of `twin`. Returns `None` for other
    /// namespaces, and if that name would be too long.
    pub fn rename(&self, namespace: &Namespace, twin: Serving) -> Option<Namespace> {
        let (from, to) = (self.name(self.side_of(namespace)?)?, self.name(twin)?);
        match &namespace.as_str()[from.as_str().len()..] {
            "" => Some(to.clone()),
            suffix => format!("{to}{suffix}").parse().ok(),
        }
    }

    /// Returns all namespaces of one twin.
    pub fn family(&self, twin: Serving) -> Vec<Namespace> {
        let databases = self.name(twin).into_iter().flat_map(Namespace::databases);
        databases.flat_map(|database| [database.clone(), database.settings()]).collect()
    }

    /// Returns whether a namespace belongs to both pairs of twins, as for `app` and `app-1`.
    pub fn overlaps(&self, other: &Twins) -> bool {
        let has = |one: &Twins, other: &Twins| {
            one.side_of(&other.one_slot).or(one.side_of(&other.spread)).is_some()
        };
        has(self, other) || has(other, self)
    }
}

/// The refusal of a request for a hidden twin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Moved {
    /// The two names.
    pub twins: Twins,
    /// The twin to use instead. A sender never gets `Neither`.
    pub serving: Serving,
}

impl Moved {
    /// Returns the serving name for a member of either family.
    pub fn rename(&self, namespace: &Namespace) -> Option<Namespace> {
        self.twins.rename(namespace, self.serving)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn twins(name: &str) -> Twins {
        Twins::of(&name.parse().unwrap()).unwrap()
    }

    #[test]
    fn a_family_has_the_databases_and_their_settings() {
        let app = twins("app");
        assert_eq!(app, twins("{app}"));
        let (one_slot, spread) = (app.family(Serving::OneSlot), app.family(Serving::Spread));
        assert_eq!((one_slot.len(), one_slot[31].as_str()), (32, "{app}-15.settings"));
        for (one_slot, spread) in one_slot.iter().zip(&spread) {
            assert_eq!(app.rename(one_slot, Serving::Spread).as_ref(), Some(spread));
            assert_eq!(app.rename(spread, Serving::OneSlot).as_ref(), Some(one_slot));
            assert_eq!(app.rename(spread, Serving::Spread).as_ref(), Some(spread));
        }
        for other in ["apple", "app-0", "app-01", "app-16", "app-1-1", "{app}x", "{app-1}", "ap"] {
            assert_eq!(app.side_of(&other.parse().unwrap()), None, "{other}");
        }
        assert!(app.overlaps(&twins("app-1")) && !app.overlaps(&twins("app-16")));
    }
}
