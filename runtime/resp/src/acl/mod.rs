//! Implements users and their permissions, with the rule syntax of `ACL SETUSER` in Redis 7.0.
//!
//! *Invariant:* parsing the text form of a user gives the same user. The cluster stores users in that form.

mod categories;
mod selector;

use std::fmt;

use bytes::Bytes;
pub use categories::commands_in;
use dkc_cluster::config::PasswordHash;
use dkc_kv::Value;
use dkc_kv::channels::Topic;
pub use selector::MissingPermission;
use selector::Selector;

pub use crate::command::{ALWAYS_ALLOWED, CATEGORIES};
use crate::command::{Request, whole_name};

/// The user that logs in with the pair's own password. It has all permissions.
pub const DEFAULT: &str = "default";
/// The maximum size of a user's rules. Every command is checked against them, and every script call carries
/// them.
const RULES_MAX_BYTES: usize = 16 * 1024;
const NAME_MAX_BYTES: usize = 256;
const BAD_HASH: &str =
    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";

/// An ACL user. A new user is disabled and has no permissions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    is_on: bool,
    needs_no_password: bool,
    passwords: Vec<PasswordHash>,
    root: Selector,
    further: Vec<Selector>,
}

/// Validates the name of a user other than `default`.
pub fn user_name(name: &[u8]) -> Result<&str, String> {
    match std::str::from_utf8(name) {
        Ok(DEFAULT) => Err("The 'default' user cannot be removed".into()),
        Ok(name) if name.contains(|letter: char| letter.is_whitespace() || letter.is_control()) => {
            Err("Usernames can't contain spaces or null characters".into())
        }
        Ok(name) if (1..=NAME_MAX_BYTES).contains(&name.len()) => Ok(name),
        _ => Err(format!("a user's name has 1 to {NAME_MAX_BYTES} bytes of UTF-8")),
    }
}

impl User {
    /// Parses the stored text form. A text that this release cannot parse gives a user without permissions.
    pub fn of_text(text: &str) -> User {
        User::default().with(text.split(' ')).unwrap_or_default()
    }

    /// Returns the user `default` of a pair. It does not include the hash of the pair's password.
    pub fn of_pair(has_password: bool) -> User {
        User { needs_no_password: !has_password, ..User::of_text("on ~* &* +@all") }
    }

    /// Returns the user, turned on or off.
    pub fn switched(self, is_on: bool) -> User {
        User { is_on, ..self }
    }

    /// Returns what is stored under a name after `ACL SETUSER`. The user `default` can only be turned on and
    /// off, and is stored only while it is off. `has_password` says whether the pair has a password.
    pub fn stored_after(
        name: &str,
        stored: Option<&User>,
        rules: &[&str],
        has_password: bool,
    ) -> Result<Option<User>, String> {
        if name != DEFAULT {
            return stored.cloned().unwrap_or_default().with(rules.iter().copied()).map(Some);
        }
        let before = User::of_pair(has_password).switched(stored.is_none());
        let after = before.clone().with(rules.iter().copied())?;
        if after.clone().switched(before.is_on).to_string() != before.to_string() {
            return Err("The 'default' user can only be turned on or off: to give it a password, use \
                        modify pair --password, or --requirepass with dkc serve"
                .into());
        }
        Ok((!after.is_on).then(User::default))
    }

    /// Applies `ACL SETUSER` rules in order, and returns the changed user.
    pub fn with<'r>(mut self, rules: impl IntoIterator<Item = &'r str>) -> Result<User, String> {
        let too_long = || format!("the rules of a user have at most {RULES_MAX_BYTES} bytes");
        let rules: Vec<&str> = rules.into_iter().collect();
        if rules.iter().map(|rule| rule.len()).sum::<usize>() > RULES_MAX_BYTES {
            return Err(too_long());
        }
        let mut rules = rules.into_iter();
        while let Some(first) = rules.next() {
            let mut rule = first.to_owned();
            while rule.starts_with('(') && !rule.ends_with(')') {
                rule.push(' ');
                rule += rules
                    .next()
                    .ok_or_else(|| format!("Unmatched parenthesis in acl selector starting at '{first}'."))?;
            }
            self.apply(&rule)
                .map_err(|reason| format!("Error in ACL SETUSER modifier '{rule}': {reason}"))?;
        }
        if self.to_string().len() > RULES_MAX_BYTES { Err(too_long()) } else { Ok(self) }
    }

    /// Returns the user without these commands in any selector. Unknown names are ignored.
    pub fn without_commands(mut self, names: &[String]) -> User {
        for selector in std::iter::once(&mut self.root).chain(&mut self.further) {
            for name in names {
                let _ = selector.apply(&format!("-{name}"));
            }
        }
        self
    }

    fn apply(&mut self, rule: &str) -> Result<(), String> {
        match rule.to_ascii_lowercase().as_str() {
            state @ ("on" | "off") => self.is_on = state == "on",
            keyword @ ("nopass" | "resetpass") => {
                (self.needs_no_password, self.passwords) = (keyword == "nopass", Vec::new())
            }
            // The sanitize rules have no effect, because dkc validates every `RESTORE` payload.
            "" | "sanitize-payload" | "skip-sanitize-payload" => {}
            "clearselectors" => self.further.clear(),
            "reset" => *self = User::default(),
            _ if rule.starts_with(['>', '<', '#', '!']) => self.apply_to_passwords(rule.split_at(1))?,
            _ if rule.starts_with('(') => {
                let mut selector = Selector::default();
                for rule in rule[1..rule.len() - 1].split_whitespace() {
                    if rule.ends_with(')') {
                        return Err("Syntax error".into());
                    }
                    selector.apply(rule)?;
                }
                self.further.push(selector);
            }
            _ => self.root.apply(rule)?,
        }
        Ok(())
    }

    fn apply_to_passwords(&mut self, (sign, text): (&str, &str)) -> Result<(), &'static str> {
        let password = match sign {
            ">" | "<" => PasswordHash::of(text.as_bytes()),
            _ => PasswordHash::try_from(text.to_owned())
                .ok()
                .filter(|hash| String::from(*hash) == text)
                .ok_or(BAD_HASH)?,
        };
        match (sign, self.passwords.contains(&password)) {
            (">" | "#", true) => {}
            (">" | "#", false) => self.passwords.push(password),
            (_, true) => self.passwords.retain(|known| *known != password),
            (_, false) => return Err("The password you are trying to remove from the user does not exist"),
        }
        self.needs_no_password = false;
        Ok(())
    }

    /// Returns whether the user may log in with this password.
    pub fn admits(&self, password: &[u8]) -> bool {
        self.is_on && (self.needs_no_password || self.passwords.iter().any(|known| known.is_of(password)))
    }

    fn selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.further)
    }

    /// Checks whether the user may run a command. A single selector must allow the command with all its keys
    /// and channels.
    pub fn check(&self, args: &[Bytes], request: &Request) -> Result<(), MissingPermission> {
        let name = whole_name(args);
        if ALWAYS_ALLOWED.contains(&name) {
            return Ok(());
        }
        let denials: Option<Vec<MissingPermission>> =
            self.selectors().map(|selector| selector.check(name, args, request).err()).collect();
        denials.into_iter().flatten().max().map_or(Ok(()), Err)
    }

    /// Returns whether the user may be subscribed to this topic.
    pub fn may_hear(&self, topic: &Topic) -> bool {
        self.selectors().any(|selector| selector.allows_channel(topic.kind, &topic.name))
    }

    /// Returns the user's rules for commands, keys and channels, without flags and passwords.
    pub fn rights(&self) -> String {
        self.further.iter().fold(self.root.text(), |all, selector| all + " (" + &selector.text() + ")")
    }

    /// Returns `on` or `off`, followed by `nopass` if that is set.
    pub fn flags(&self) -> Vec<&'static str> {
        [if self.is_on { "on" } else { "off" }]
            .into_iter()
            .chain(self.needs_no_password.then_some("nopass"))
            .collect()
    }

    /// Returns the reply to `ACL GETUSER`.
    pub fn described(&self) -> Value {
        let rights = |selector: &Selector| {
            [
                ("commands", selector.commands_text()),
                ("keys", selector.keys_text()),
                ("channels", selector.channels_text()),
            ]
            .map(|(name, text)| (name, Value::Text(text.into())))
        };
        let flags = Value::Set(self.flags().into_iter().map(|flag| Value::Text(flag.into())).collect());
        let passwords = Value::texts(self.passwords.iter().map(|hash| String::from(*hash).into()));
        let further =
            Value::Array(self.further.iter().map(|selector| Value::fields(rights(selector))).collect());
        Value::fields(
            [("flags", flags), ("passwords", passwords)]
                .into_iter()
                .chain(rights(&self.root))
                .chain([("selectors", further)]),
        )
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.flags().join(" "))?;
        self.passwords.iter().try_for_each(|hash| write!(f, " #{}", String::from(*hash)))?;
        write!(f, " {}", self.rights())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const RULE: &str = r"on|nopass|[><]é|reset(keys|channels)|\(?([+-](@all|@read|get|client(\|id)?|debug)|(%[RW])?~[a*)]{0,2}|&[a*])\)?";

    proptest! {
        #[test]
        fn an_acl_user_round_trips_through_its_text(steps in prop::collection::vec([RULE; 2], 0..12)) {
            let user = steps.iter().fold(User::default(), |user, rules| {
                user.clone().with(rules.iter().map(String::as_str)).unwrap_or(user)
            });
            prop_assert_eq!(User::of_text(&user.to_string()), user);
        }
    }

    #[test]
    fn the_refusal_of_the_default_user_has_advice_for_pairs_and_for_serve() {
        let error = User::stored_after(DEFAULT, None, &[">secret"], false).unwrap_err();
        assert!(error.contains("modify pair --password") && error.contains("--requirepass"), "{error}");
    }
}
