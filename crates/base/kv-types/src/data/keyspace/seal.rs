//! Seals: keyspaces that only a restore may write.
//!
//! A seal names the client session of the restore. Writes to an eventual keyspace have no session, so there it names
//! the client's [`Origin`](crate::eventual::Origin), and the node that receives a write checks it.
//!
//! The seal of `default` is held by [`RESTORE_NAME`]. It also covers what a restore of a whole cluster may still need:
//! keyspaces that are created meanwhile, as by Redis `SELECT`, and the Redis functions.

use super::{
    Catalog, DEFAULT_NAME, EVENTUAL, Keyspace, KeyspaceChange, RESTORE_NAME, SYSTEM_NAMES, Setting,
};
use crate::id::{KeyspaceId, SessionId};
use crate::op::Key;
use crate::values::{ErrorKind, ValueError};
use crate::{lease, revision};

impl KeyspaceChange {
    /// The owners of the seals that it sets.
    #[doc(hidden)]
    pub fn seal_owners(&mut self) -> impl Iterator<Item = &mut u64> {
        let mut all: &mut [Setting] = &mut [];
        if let Self::Create(_, settings) | Self::Alter(_, settings) | Self::Replace(_, settings) =
            self
        {
            all = settings;
        }
        all.iter_mut().filter_map(|setting| {
            if let Setting::Sealed(owner) = setting { owner.as_mut() } else { None }
        })
    }
}

impl Catalog {
    /// Refuses a write of a key that another session is restoring.
    #[doc(hidden)]
    #[inline]
    pub fn check_unsealed(&self, key: &Key, session: SessionId) -> Result<(), ValueError> {
        check_owner(self.seal_of_key(key), session.opened_ts.0)
    }

    /// Returns whether a keyspace is being restored.
    #[doc(hidden)]
    pub fn is_restoring(&self, id: KeyspaceId) -> bool {
        self.get(id).is_some_and(|keyspace| self.seal_of(keyspace).is_some())
    }

    /// Like [`Catalog::check_unsealed`], for the client of a write to an eventual keyspace.
    #[doc(hidden)]
    pub fn check_unsealed_eventual(
        &self,
        keyspace: &Keyspace,
        client: u64,
    ) -> Result<(), ValueError> {
        check_owner(self.seal_of(keyspace), client)
    }

    /// Refuses a change that would spoil another session's restore of the whole cluster, and gives new seals their
    /// owner. A single keyspace can be dropped during its restore, which cancels that.
    pub(crate) fn admit(
        &self,
        change: &mut KeyspaceChange,
        session: SessionId,
    ) -> Result<(), ValueError> {
        use KeyspaceChange::{Alter, Create, Drop, Purge, Replace, Retire};
        let (name, settings): (&str, &[Setting]) = if let Create(name, settings)
        | Alter(name, settings)
        | Replace(name, settings) = change
        {
            (name, settings)
        } else if let Drop(name) | Retire(name) | Purge(name) = change {
            (name, &[])
        } else {
            return Ok(());
        };
        let existing = self.find(name);
        if settings.iter().any(|setting| setting.is_seal()) {
            let is_eventual = existing.is_some_and(|keyspace| keyspace.id.is_eventual())
                || settings.iter().any(|setting| matches!(setting, Setting::Replicas(Some(_))));
            if !is_eventual {
                change.seal_owners().for_each(|owner| *owner = session.opened_ts.0);
            }
        } else if existing.is_none() && !is_made_by_frontends(name, settings) {
            // The restore may need that name for another kind of keyspace.
            if matches!(change, Create(..)) {
                check_owner(self.seal_of_default(), session.opened_ts.0)?;
            }
        } else if existing.is_some_and(Keyspace::is_sealed) && !matches!(change, Create(..)) {
            let own = existing.and_then(|keyspace| keyspace.setting(Setting::Sealed));
            if own != Some(session.opened_ts.0) {
                check_owner(self.seal_of_default(), session.opened_ts.0)?;
            }
        }
        Ok(())
    }

    fn find(&self, name: &str) -> Option<&Keyspace> {
        self.keyspaces.iter().find(|keyspace| keyspace.name == name)
    }

    fn seal_of_default(&self) -> Option<u64> {
        self.find(RESTORE_NAME)?.setting(Setting::Sealed)
    }

    fn seal_of(&self, keyspace: &Keyspace) -> Option<u64> {
        keyspace.setting(Setting::Sealed).or_else(|| {
            let holder = self.find(RESTORE_NAME)?;
            let is_newer = keyspace.id.0 & !EVENTUAL > holder.id.0;
            holder.setting(Setting::Sealed).filter(|_| is_newer)
        })
    }

    /// The system keyspaces stay open for leases and the bookkeeping of frontends, but not for the users' data in them.
    fn seal_of_key(&self, key: &Key) -> Option<u64> {
        if key.keyspace == KeyspaceId::DEFAULT {
            return self.seal_of_default();
        }
        let keyspace = self.get(key.keyspace)?;
        if !keyspace.is_system() {
            return self.seal_of(keyspace);
        }
        if keyspace.name == lease::KEYSPACE {
            let table = str::from_utf8(key.bytes.strip_prefix(b"table/")?).ok()?;
            return match table.split_once('/')?.0 {
                DEFAULT_NAME => self.seal_of_default(),
                name => self.seal_of(self.find(name).filter(|home| !home.id.is_eventual())?),
            };
        }
        let is_function = keyspace.name == "redis.system"
            && matches!(&key.bytes[..], b"libraries" | b"functions");
        self.seal_of_default().filter(|_| is_function)
    }
}

/// Clients that only read cause these keyspaces to be created.
fn is_made_by_frontends(name: &str, settings: &[Setting]) -> bool {
    let is_database = name.strip_prefix("db").is_some_and(|number| number.parse::<u8>().is_ok());
    (is_database && settings.is_empty())
        || name == revision::KEYSPACE
        || SYSTEM_NAMES.contains(&name)
}

fn check_owner(owner: Option<u64>, writer: u64) -> Result<(), ValueError> {
    let mut may_write = owner.is_none_or(|owner| owner == writer);
    planted!(OlderSessionPassesSeal, may_write |= owner > Some(writer));
    if may_write {
        return Ok(());
    }
    Err(ErrorKind::ReadOnly.because(
        "the keyspace is read-only, because it is being restored or belongs to a standby; finish that with \
         'kv restore --resume' or '--promote', or cancel it with 'kv restore --abandon'",
    ))
}
