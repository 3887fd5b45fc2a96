//! One user and its roles, by the rules of the guide. No code of the store's rights takes part.

use std::collections::{BTreeMap, BTreeSet};

use kv_types::access::{AccessChange, Login, PasswordHash, Right};

use crate::engine::{Draw as _, Rng};

/// The prefixes of grants. Some begin with others.
pub(super) const PREFIXES: [&str; 5] = ["", "", "t/", "t/a", "u"];
/// The keyspace of all tenants that is eventual.
pub(super) const EVENTUAL: &str = "loose";
const BUILT_IN: [(&str, Right); 3] =
    [("reader", Right::Read), ("writer", Right::Write), ("admin", Right::Admin)];

/// What a login has shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Secret {
    Certificate,
    Password,
    Token(String),
}

/// The rights of a role, by the name of the keyspace and the prefix.
type Grants = BTreeMap<(String, Vec<u8>), Right>;

#[derive(Debug, Default)]
pub(super) struct Book {
    /// The name of the user and of its keyspace, and the beginning of the names of its roles.
    pub(super) name: String,
    /// The roles of the user; none while there is no such user.
    assigned: Option<BTreeSet<String>>,
    roles: BTreeMap<String, Grants>,
    /// The secrets with which the user can log in.
    pub(super) secrets: Vec<Secret>,
    /// All logins so far, each with its secret until that has gone.
    pub(super) logins: Vec<(Login, Option<Secret>)>,
}

impl Book {
    pub(super) fn new(name: String) -> Self {
        let grants = |right: Right| Grants::from([(("*".into(), Vec::new()), right)]);
        let roles = BUILT_IN.map(|(role, right)| (role.into(), grants(right))).into();
        Self { name, roles, ..Self::default() }
    }

    /// A change, which may well make no sense.
    pub(super) fn draw(&self, rng: &mut Rng) -> AccessChange {
        let (user, own) = (self.name.clone(), format!("{}-{}", self.name, rng.below(2)));
        let role: String =
            if rng.chance(850_000) { own.clone() } else { BUILT_IN[rng.index(3)].0.into() };
        let hash = rng.chance(800_000).then_some(PasswordHash { salt: [1; 16], digest: [1; 32] });
        let token: String = format!("token{}", rng.below(2));
        let is_missing: bool = rng.chance(800_000);
        match rng.below(24) {
            _ if is_missing && !self.roles.contains_key(&own) => AccessChange::AddRole(own),
            _ if is_missing && self.assigned.is_none() => {
                AccessChange::AddUser(user, vec![role], hash)
            }
            0 => AccessChange::AddUser(user, vec![role], hash),
            1 => AccessChange::RemoveUser(user),
            2 => AccessChange::AddRole(role),
            3 => AccessChange::RemoveRole(role),
            4..6 => AccessChange::SetPassword(user, hash),
            6..8 => AccessChange::AddToken(user, token, [1; 32]),
            8 => AccessChange::RemoveToken(user, token),
            9..11 => AccessChange::Assign(user, role),
            11 => AccessChange::Unassign(user, role),
            12..15 => {
                let mut grants = self.roles.get(&role).into_iter().flat_map(Grants::keys);
                let (keyspace, prefix) = grants.nth(rng.index(2)).cloned().unwrap_or_default();
                AccessChange::SetRight(role, None, keyspace, prefix.into())
            }
            _ => {
                let keyspace: &str = ["*", "default", EVENTUAL, &user, &user][rng.index(5)];
                let (right, prefix) = (BUILT_IN[rng.index(3)].1, PREFIXES[rng.index(5)]);
                AccessChange::SetRight(role, Some(right), keyspace.into(), prefix.into())
            }
        }
    }

    /// Carries out a change; none if it makes no sense.
    pub(super) fn change(&mut self, change: &AccessChange) -> Option<()> {
        let is_own = |role: &String| role.starts_with(&self.name).then_some(());
        match change {
            AccessChange::AddUser(_, roles, hash) => {
                (self.assigned.is_none() && self.roles.contains_key(&roles[0])).then_some(())?;
                self.assigned = Some(roles.iter().cloned().collect());
                self.secrets.push(Secret::Certificate);
                self.secrets.extend(hash.map(|_| Secret::Password));
            }
            AccessChange::RemoveUser(_) => {
                self.assigned.take()?;
                self.secrets.clone().iter().for_each(|secret| self.end(secret));
            }
            AccessChange::SetPassword(_, hash) => {
                self.assigned.as_ref()?;
                self.end(&Secret::Password);
                self.secrets.extend(hash.map(|_| Secret::Password));
            }
            AccessChange::AddToken(_, name, _) => {
                let token = Secret::Token(name.clone());
                self.assigned.as_ref().filter(|_| !self.secrets.contains(&token))?;
                self.secrets.push(token);
            }
            AccessChange::RemoveToken(_, name) => {
                let token = Secret::Token(name.clone());
                self.secrets.contains(&token).then(|| self.end(&token))?;
            }
            AccessChange::Assign(_, role) => {
                self.roles.get(role)?;
                self.assigned.as_mut()?.insert(role.clone());
            }
            AccessChange::Unassign(_, role) => _ = self.assigned.as_mut()?.take(role)?,
            AccessChange::AddRole(role) => {
                (!self.roles.contains_key(role)).then_some(())?;
                self.roles.insert(role.clone(), Grants::new());
            }
            AccessChange::RemoveRole(role) => {
                is_own(role).and_then(|()| self.roles.remove(role))?;
                self.assigned.iter_mut().for_each(|roles| _ = roles.remove(role));
            }
            AccessChange::SetRight(role, right, keyspace, prefix) => {
                let grants: &mut Grants = is_own(role).and_then(|()| self.roles.get_mut(role))?;
                let place: (String, Vec<u8>) = (keyspace.clone(), prefix.to_vec());
                match right {
                    Some(right) => _ = grants.insert(place, *right),
                    None => _ = grants.remove(&place)?,
                }
            }
            _ => unreachable!("it is never drawn"),
        }
        Some(())
    }

    fn end(&mut self, secret: &Secret) {
        self.secrets.retain(|other| other != secret);
        self.logins.iter_mut().for_each(|(_, shown)| _ = shown.take_if(|it| it == secret));
    }

    /// The user's keyspace is another one from now on, which inherits nothing.
    pub(super) fn on_keyspace_dropped(&mut self) {
        self.roles.values_mut().for_each(|it| it.retain(|(keyspace, _), _| *keyspace != self.name));
    }

    /// The keyspace and prefix of each grant that includes a right.
    pub(super) fn places(&self, right: Right) -> impl Iterator<Item = &(String, Vec<u8>)> {
        let grants = self.assigned.iter().flatten().flat_map(|role| &self.roles[role]);
        grants.filter(move |(_, granted)| **granted >= right).map(|(place, _)| place)
    }

    /// Returns whether the user has a right on all keys that begin with `stem`, in a keyspace or in all ("*").
    pub(super) fn has(&self, right: Right, keyspace: &str, stem: &str) -> bool {
        self.places(right).any(|(name, prefix)| {
            (name == "*" || name == keyspace) && stem.as_bytes().starts_with(prefix)
        })
    }

    pub(super) fn is_admin(&self) -> bool {
        self.has(Right::Admin, "*", "")
    }
}
