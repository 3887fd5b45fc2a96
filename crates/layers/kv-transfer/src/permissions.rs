//! How the permissions after a restore differ from those in the backup.
//!
//! A restore never changes a user or role that already exists, and a restore of one keyspace adds none. Either can lock
//! applications out, or expose the restored data, so the operator is told beforehand.

use kv_router::Call;
use kv_task::{Handle, answer, catalog};
use kv_types::access::{ALL_KEYSPACES, ANONYMOUS, Access, Grant, Login, Right, User};
use kv_types::id::KeyspaceId;
use kv_types::op::KeyRange;

use crate::cluster::{Cluster, Sizes};
use crate::{Error, Header, Plan};

/// The differences, as sentences.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct PermissionChanges {
    /// Permissions that somebody would have, and did not have when the backup was taken.
    pub wider: Vec<String>,
    /// Permissions, credentials and limits that are not restored.
    pub other: Vec<String>,
}

/// Where restored keys come from, and who may read them there.
struct Origin<'a> {
    access: &'a Access,
    /// The name of their keyspace.
    name: &'a str,
    identity: Identity,
}

/// What shows that a user at the origin is the same person as the one of that name in this cluster.
enum Identity {
    /// Within a cluster, a user who is removed and added again gets another id.
    Id,
    /// A full restore would otherwise add that user. One who logs in only by certificate has nothing but a name.
    SecretOrName,
    Secret,
}

impl PermissionChanges {
    /// Compares a backup with the cluster. *Nothing is changed.*
    pub async fn of<S: Handle>(
        store: &S,
        header: &Header,
        plan: &Plan,
    ) -> Result<Self, Error<S::Error>> {
        let mut changes = Self::default();
        let Some(saved) = header.access() else { return Ok(changes) };
        let view = answer::access(store.call(Call::Access).await?);
        let caller = view.caller.as_ref().and_then(|name| view.access.named(name));
        if caller.is_some_and(|(user, _)| {
            !view.access.is_admin(Login { user, credential: Login::NO_SECRET })
        }) {
            if plan.users.is_some() {
                let what: &str = "restoring users and roles requires admin access to all keyspaces";
                let next: &str = "Log in as an administrator, or restore one keyspace with --only.";
                return Err(Error::Refused(what.into(), Some(next.into())));
            }
            changes
                .other
                .push("permissions were not compared with the backup: that requires admin".into());
            return Ok(changes);
        }
        let current: Access = Access::clone(&view.access);
        let is_source = answer::map(store.call(Call::Map).await?).map.cluster == header.cluster;
        let catalog = catalog::keyspaces(store).await?.catalog;
        for old in &header.keyspaces {
            let Some(new) = plan.spaces.get(&old.id) else { continue };
            let live_name = match old.id {
                KeyspaceId::DEFAULT => Some(old.name.as_str()),
                id => catalog.get(id).map(|keyspace| keyspace.name.as_str()),
            };
            let (access, name): (&Access, &str) = match live_name.filter(|_| is_source) {
                // Whoever can read the original now gains nothing.
                Some(name) => (&current, name),
                None => (&saved, &old.name),
            };
            let identity = match (is_source, &plan.users) {
                (true, _) => Identity::Id,
                (false, Some(_)) => Identity::SecretOrName,
                (false, None) => Identity::Secret,
            };
            let origin = Origin { access, name, identity };
            changes.compare_readers(&origin, &current, &new.name);
        }
        if plan.users.is_some() {
            changes.compare_all(&saved, &current);
            let will_exist = |name: &str| {
                plan.spaces.values().any(|space| space.name == name) || catalog.named(name).is_ok()
            };
            changes.find_orphaned_grants([&saved, &current], will_exist);
            let others = other_keyspaces_with_keys(store, plan).await?;
            changes.compare_added_users([&saved, &current], is_source, &others);
            return Ok(changes);
        }
        for old in &header.keyspaces {
            let Some(new) = plan.spaces.get(&old.id) else { continue };
            for (role, grants) in &saved.roles {
                let present: &[Grant] = current.roles.get(role).map_or(&[], Vec::as_slice);
                let [before, after] =
                    [(&grants[..], &old.name), (present, &new.name)].map(|(grants, name)| {
                        let there = grants
                            .iter()
                            .filter(|grant| [ALL_KEYSPACES, name].contains(&grant.keyspace_name()));
                        there
                            .map(|grant| Grant {
                                keyspace: Some((old.id, new.name.clone())),
                                ..grant.clone()
                            })
                            .collect::<Vec<Grant>>()
                    });
                let is_used = role == ANONYMOUS
                    || current.users.values().any(|user| user.roles.contains(role));
                changes.compare_role(role, [&before, &after], is_used);
            }
        }
        Ok(changes)
    }

    /// Finds the users who could read keys in the keyspace `target` that they cannot read at their origin.
    fn compare_readers(&mut self, origin: &Origin<'_>, current: &Access, target: &str) {
        for (id, user) in &current.users {
            // An administrator can get any permission.
            if current.is_admin(Login { user: *id, credential: Login::NO_SECRET }) {
                continue;
            }
            let same_user =
                origin.access.named(&user.name).filter(|(other_id, other)| match origin.identity {
                    Identity::Id => other_id == id,
                    Identity::SecretOrName => {
                        share_a_secret(other, user) || !(has_secret(other) || has_secret(user))
                    }
                    Identity::Secret => share_a_secret(other, user),
                });
            let roles = same_user.into_iter().flat_map(|(_, user)| &user.roles).map(String::as_str);
            let before = readable_prefixes(origin.access, roles.chain([ANONYMOUS]), origin.name);
            let after = readable_prefixes(current, user.roles.iter().map(String::as_str), target);
            if after.iter().any(|new| !before.iter().any(|old| new.starts_with(old))) {
                let has_namesake = same_user.is_none() && origin.access.named(&user.name).is_some();
                let reason = if has_namesake {
                    " (the earlier user of that name has other credentials)"
                } else {
                    ""
                };
                self.wider.push(format!(
                    "user '{}' could read keys of keyspace '{}' that they could not read before{reason}",
                    user.name, origin.name
                ));
            }
        }
    }

    fn compare_all(&mut self, saved: &Access, current: &Access) {
        for (role, before) in &saved.roles {
            let Some(after) = current.roles.get(role) else { continue };
            let is_used: bool = saved.users.values().any(|user| user.roles.contains(role));
            self.compare_role(role, [before, after], is_used);
            match (saved.is_backup_role(role), current.is_backup_role(role)) {
                (false, true) => self.gain(role, "the backup permission", is_used),
                (true, false) => self.lose(role, "the backup permission"),
                _ => {}
            }
        }
        for before in saved.users.values() {
            let Some((_, after)) = current.named(&before.name) else { continue };
            let password = |user: &User| user.password.map(|(_, hash)| hash);
            let mut lost: Vec<String> = Vec::new();
            lost.extend(
                (before.password.is_some() && password(before) != password(after))
                    .then(|| "password".into()),
            );
            lost.extend((before.limits != after.limits).then(|| "limits".into()));
            lost.extend(before.roles.difference(&after.roles).map(|role| format!("role '{role}'")));
            for (name, (_, digest)) in &before.tokens {
                lost.extend(
                    after
                        .tokens
                        .values()
                        .all(|(_, kept)| kept != digest)
                        .then(|| format!("token '{name}'")),
                );
            }
            if !lost.is_empty() {
                self.other.push(format!(
                    "user '{}' already exists; not restored: {}",
                    before.name,
                    lost.join(", ")
                ));
            }
            for role in
                after.roles.difference(&before.roles).filter(|_| !before.roles.contains("admin"))
            {
                self.wider.push(format!(
                    "user '{}' has the role '{role}' here, but not in the backup",
                    before.name
                ));
            }
        }
    }

    /// Finds the grants of added roles on keyspaces that were excluded from the backup, or dropped before it.
    fn find_orphaned_grants(
        &mut self,
        [saved, current]: [&Access; 2],
        will_exist: impl Fn(&str) -> bool,
    ) {
        let is_orphaned =
            |grant: &&Grant| grant.keyspace.as_ref().is_some_and(|(_, name)| !will_exist(name));
        let added = saved.roles.iter().filter(|(role, _)| !current.roles.contains_key(*role));
        for (role, grants) in added {
            for grant in grants.iter().filter(is_orphaned) {
                self.lose(role, &format!("{}, which is not in the backup", describe(grant)));
            }
        }
    }

    /// Finds the users that the restore would add although they were removed, or who could read `other_keyspaces`.
    fn compare_added_users(
        &mut self,
        [saved, current]: [&Access; 2],
        is_source: bool,
        other_keyspaces: &[String],
    ) {
        let grants_of = |role: &str| {
            current.roles.get(role).or_else(|| saved.roles.get(role)).into_iter().flatten()
        };
        let is_public = |keyspace: &str| {
            grants_of(ANONYMOUS).any(|grant| grant.includes(Right::Read, keyspace, b""))
        };
        for user in saved.users.values().filter(|user| current.named(&user.name).is_none()) {
            let name = &user.name;
            if is_source {
                self.wider.push(format!(
                    "user '{name}' was removed after the backup, and would be added again"
                ));
                continue;
            }
            let grants: Vec<&Grant> = user.roles.iter().flat_map(|role| grants_of(role)).collect();
            let can_back_up = user.roles.iter().any(|role| {
                let owner = if current.roles.contains_key(role) { current } else { saved };
                owner.is_backup_role(role)
            });
            let can_read = |keyspace: &&String| {
                let is_granted =
                    grants.iter().any(|grant| grant.includes(Right::Read, keyspace, &grant.prefix));
                (is_granted || can_back_up) && !is_public(keyspace)
            };
            if let Some(keyspace) = other_keyspaces.iter().find(can_read) {
                self.wider.push(format!(
                    "user '{name}' of the backup could read keyspace '{keyspace}', which is not in the backup"
                ));
            }
        }
    }

    fn compare_role(&mut self, role: &str, [before, after]: [&[Grant]; 2], is_used: bool) {
        beyond(after, before).for_each(|grant| self.gain(role, &grant, is_used));
        beyond(before, after).for_each(|grant| self.lose(role, &grant));
    }

    fn gain(&mut self, role: &str, permission: &str, is_used: bool) {
        let who: &str = if role == ANONYMOUS {
            " (everybody without a login; 'kv role revoke anonymous' enables authentication)"
        } else {
            ""
        };
        let list: &mut Vec<String> = if is_used { &mut self.wider } else { &mut self.other };
        list.push(format!("role '{role}'{who} has {permission} here, but not in the backup"));
    }

    fn lose(&mut self, role: &str, permission: &str) {
        self.other
            .push(format!("not restored for role '{role}': {permission}; grant it with 'kv role'"));
    }
}

fn has_secret(user: &User) -> bool {
    user.password.is_some() || !user.tokens.is_empty()
}

fn share_a_secret(one: &User, other: &User) -> bool {
    let password = |user: &User| user.password.map(|(_, hash)| hash);
    let is_shared = |digest| other.tokens.values().any(|(_, known)| known == digest);
    (password(one).is_some() && password(one) == password(other))
        || one.tokens.values().any(|(_, digest)| is_shared(digest))
}

fn readable_prefixes<'a>(
    access: &'a Access,
    roles: impl Iterator<Item = &'a str>,
    keyspace: &str,
) -> Vec<&'a [u8]> {
    let mut prefixes: Vec<&[u8]> = Vec::new();
    for role in roles {
        let grants = access.roles.get(role).into_iter().flatten();
        let readable = grants.filter(|grant| grant.includes(Right::Read, keyspace, &grant.prefix));
        prefixes.extend(readable.map(|grant| &grant.prefix[..]));
        prefixes.extend(access.is_backup_role(role).then_some(&[][..]));
    }
    prefixes
}

/// The names of the cluster's keyspaces that hold data and are not part of the restore.
async fn other_keyspaces_with_keys<S: Handle>(
    store: &S,
    plan: &Plan,
) -> Result<Vec<String>, S::Error> {
    let cluster = Cluster { store: store.clone(), sizes: Sizes::USUAL };
    let view = catalog::keyspaces(store).await?;
    let mut names: Vec<String> = Vec::new();
    for keyspace in &view.catalog.keyspaces {
        let is_restored = plan.spaces.values().any(|space| space.name == keyspace.name);
        // A standby's own keyspaces are sealed, also those that the source has dropped since.
        if is_restored || keyspace.is_system() || keyspace.is_sealed() {
            continue;
        }
        let mut rest = Some(KeyRange::from(..).within(keyspace.id));
        let at = catalog::timestamp(store).await?;
        while let Some(rows) = cluster.list(&mut rest, at, 1).await? {
            if !rows.is_empty() {
                names.push(keyspace.name.clone());
                break;
            }
        }
    }
    Ok(names)
}

/// Describes the grants that are not included in any of `others`.
fn beyond(grants: &[Grant], others: &[Grant]) -> impl Iterator<Item = String> {
    let is_new = |grant: &&Grant| {
        !others
            .iter()
            .any(|other| other.includes(grant.right, grant.keyspace_name(), &grant.prefix))
    };
    grants.iter().filter(is_new).map(describe)
}

fn describe(grant: &Grant) -> String {
    let prefix: String = match grant.prefix.is_empty() {
        true => String::new(),
        false => format!("prefix '{}' in ", grant.prefix.escape_ascii()),
    };
    format!("{} on {prefix}keyspace '{}'", grant.right, grant.keyspace_name())
}
