//! Reads the JSON of `ansible-inventory --list`, in which each host has its final variables.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

use super::catalogue::Catalogue;
use super::settings::{self, Variable};

/// The group that has every host.
pub(crate) const ALL: &str = "all";
const UNGROUPED: &str = "ungrouped";
/// Finding the members of every group takes quadratic time.
const COMPARED_GROUPS_MAX: usize = 1024;

#[derive(Deserialize)]
pub(crate) struct InventoryListing {
    #[serde(rename = "_meta")]
    meta: Meta,
    #[serde(flatten)]
    groups: BTreeMap<String, Group>,
}

#[derive(Deserialize)]
struct Meta {
    hostvars: BTreeMap<String, BTreeMap<String, Value>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Group {
    hosts: Vec<Value>,
    children: Vec<String>,
}

/// Returns the text of a scalar, which Ansible may have marked as one that is no template.
fn text_of(value: &Value) -> Option<String> {
    match value.get("__ansible_unsafe").unwrap_or(value) {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

impl InventoryListing {
    /// Returns `None` if the text is no such listing.
    pub(crate) fn parse(text: &str) -> Option<InventoryListing> {
        serde_json::from_str(text).ok()
    }

    pub(crate) fn has_hosts(&self) -> bool {
        self.groups.values().any(|group| !group.hosts.is_empty())
    }

    /// Returns the hosts of the group and of those below it, in the order of the inventory.
    fn members(&self, name: &str) -> Vec<String> {
        let (mut seen, mut waiting, mut hosts) = (BTreeSet::new(), vec![name], Vec::new());
        while let Some(name) = waiting.pop() {
            if let Some(group) = self.groups.get(name).filter(|_| seen.insert(name)) {
                hosts.extend(group.hosts.iter().filter_map(text_of));
                waiting.extend(group.children.iter().rev().map(String::as_str));
            }
        }
        let mut known = BTreeSet::new();
        hosts.retain(|host| known.insert(host.clone()));
        hosts
    }

    fn named_groups(&self) -> impl Iterator<Item = (&str, &Group)> {
        let all = self.groups.iter().map(|(name, group)| (name.as_str(), group));
        all.filter(|(name, group)| {
            ![ALL, UNGROUPED].contains(name) && group.hosts.len() + group.children.len() > 0
        })
    }

    /// Returns the groups that a command can choose, with [`ALL`] last.
    pub(crate) fn groups_with_hosts(&self) -> Vec<&str> {
        self.named_groups().map(|(name, _)| name).chain([ALL]).collect()
    }

    /// Returns false if the file may have hosts for different purposes, such as `[db]` and `[web]`. A common
    /// parent does not settle that, unless each of its children is another zone.
    pub(crate) fn is_one_group(&self) -> bool {
        let count = self.members(ALL).len();
        let zones_of = |child: &String| {
            let zone = |host: String| {
                ["dkc_zone", "zone"].iter().find_map(|name| text_of(self.variable(&host, name)?))
            };
            BTreeSet::from_iter(self.members(child).into_iter().map(zone))
        };
        let has_zones = |group: &Group| {
            let zones = BTreeSet::from_iter(group.children.iter().map(zones_of));
            zones.len() == group.children.len()
                && zones.iter().all(|own| own.len() == 1 && !own.contains(&None))
        };
        let is_whole = |(name, group): (&str, &Group)| {
            group.hosts.len() == count || self.members(name).len() == count && has_zones(group)
        };
        self.named_groups().next().is_none() || self.named_groups().take(COMPARED_GROUPS_MAX).any(is_whole)
    }

    fn variable(&self, host: &str, name: &str) -> Option<&Value> {
        self.meta.hostvars.get(host)?.get(name).filter(|value| !value.is_null())
    }

    pub(crate) fn catalogue(&self, group: &str) -> Result<Catalogue, String> {
        let mut catalogue = Catalogue::default();
        for host in self.members(group) {
            let mut variables = Vec::new();
            for (name, value) in
                settings::explicit_names().filter_map(|it| Some((it, self.variable(&host, it)?)))
            {
                let text =
                    text_of(value).ok_or_else(|| format!("{host}: {name} is encrypted, or is no text"))?;
                variables.push(Variable::new(name, &text, &host));
            }
            catalogue.add(&host, &variables, &host)?;
        }
        Ok(catalogue)
    }
}
