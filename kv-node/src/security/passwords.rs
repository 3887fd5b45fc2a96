//! The check of passwords, and the brake on guessing them.
//!
//! The logins of one name stand in a line, and a wrong one holds the line for [`TURN`]: so a name gets five guesses a
//! second, however many connections try. Each failure is answered at the end of its turn, and a name without a user is
//! hashed like any other, so the time says nothing.
//!
//! A password that was right is remembered by a quick hash, with the addresses from which it came. From these it passes
//! the line, so programs connect anew while somebody else guesses. That is no way round the brake: an address is
//! forgotten at its first wrong password.
//!
//! Clients that retry an old password must not keep out those with the new one. So each address has only one place in a
//! name's line, and a wrong password that an address repeats is no new guess and takes no turn.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use kv_client::access::{digest_of, hash_with_salt};
use kv_types::access::{Access, Credentials, Login, PasswordHash, UserId};
use kv_types::wire::Refusal;
use tokio::sync::{Mutex as Line, OwnedMutexGuard, Semaphore};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

const TURN: Duration = Duration::from_millis(200);
/// The longest wait in a line.
const PATIENCE: Duration = Duration::from_secs(3);
/// The most addresses that are remembered for a user.
const ADDRESSES_MAX: usize = 1_024;

/// The most wrong attempts that are remembered.
const FAILURES_MAX: usize = 16_384;

/// The quick hash of a user's password, and the addresses from which it came.
type Remembered = ([u8; 32], BTreeSet<IpAddr>);

/// The hash of a name, which may be a secret or long; with an address, the line in front of the name's own.
type LineName = ([u8; 32], Option<IpAddr>);

/// The lines and the memory of a node.
#[derive(Debug)]
pub(super) struct Passwords {
    lines: Mutex<BTreeMap<LineName, Weak<Line<()>>>>,
    remembered: Mutex<BTreeMap<UserId, Remembered>>,
    /// The quick hashes of wrong passwords.
    failures: Mutex<BTreeSet<(LineName, [u8; 32])>>,
    /// One hash at a time takes one processor and 19 MiB, and none of them on the thread of the core.
    hasher: Arc<Semaphore>,
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            lines: Mutex::default(),
            failures: Mutex::default(),
            remembered: Mutex::default(),
            hasher: Semaphore::new(1).into(),
        }
    }
}

/// Nothing panics while these locks are held.
pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn wrong() -> Refusal {
    Refusal::last(Refusal::NO_LOGIN, "wrong user, password or token")
}

fn busy(_: Elapsed) -> Refusal {
    Refusal::limited("a user is limited to 5 password attempts per second", PATIENCE)
}

impl Passwords {
    /// The login that a password gives.
    pub(super) async fn check(
        &self,
        access: &Access,
        given: &Credentials,
        from: IpAddr,
    ) -> Result<Login, Refusal> {
        let found = access.named(&given.user).and_then(|(user, it)| Some((user, it.password?)));
        let (user, (credential, hash)) = found.unwrap_or_default();
        // With the stored hash in it, the quick hash is of no use after a change of the password.
        let quick: [u8; 32] =
            digest_of(&[&hash.salt, &hash.digest[..], given.secret.as_bytes()].concat());
        let source: LineName = (digest_of(given.user.as_bytes()), Some(from));
        let has_failed = || locked(&self.failures).contains(&(source, quick));
        if has_failed() {
            sleep(TURN).await;
            return Err(wrong());
        }
        let is_known_here: bool =
            locked(&self.remembered).get_mut(&user).is_some_and(|(known, addresses)| {
                if *known == quick {
                    addresses.contains(&from)
                } else {
                    (addresses.remove(&from), false).1
                }
            });
        if !is_known_here {
            let until: Instant = Instant::now() + PATIENCE;
            let _place =
                timeout_at(until, self.line_of(source).lock_owned()).await.map_err(busy)?;
            if has_failed() {
                return Err(wrong());
            }
            // The password is remembered before the next in the line looks.
            let turn = self.stand_in_line(given, (user, hash), quick, until).await;
            if turn.as_ref().is_err_and(Refusal::is_denial) {
                let mut failures = locked(&self.failures);
                if failures.len() >= FAILURES_MAX {
                    failures.clear();
                }
                failures.insert((source, quick));
            }
            let _turn = turn?;
            let mut remembered = locked(&self.remembered);
            let (known, addresses) = remembered.entry(user).or_default();
            if std::mem::replace(known, quick) != quick || addresses.len() >= ADDRESSES_MAX {
                addresses.clear();
            }
            addresses.insert(from);
        }
        Ok(Login { user, credential })
    }

    /// Returns the turn if the password is right.
    async fn stand_in_line(
        &self,
        given: &Credentials,
        (user, hash): (UserId, PasswordHash),
        quick: [u8; 32],
        until: Instant,
    ) -> Result<OwnedMutexGuard<()>, Refusal> {
        let line: Arc<Line<()>> = self.line_of((digest_of(given.user.as_bytes()), None));
        let turn = timeout_at(until, line.lock_owned()).await.map_err(busy)?;
        let ends_at: Instant = Instant::now() + TURN;
        if locked(&self.remembered).get(&user).is_some_and(|(known, _)| *known == quick) {
            return Ok(turn);
        }
        // The turn goes on if the connection ends: whoever is not let in at once knows that the guess was wrong.
        let (hasher, secret) = (Arc::clone(&self.hasher), given.secret.clone());
        let checked = tokio::spawn(async move {
            let permit =
                timeout_at(until.max(ends_at), hasher.acquire_owned()).await.map_err(busy)?;
            let hashed = tokio::task::spawn_blocking(move || {
                (hash_with_salt(&secret, hash.salt), drop(permit)).0
            });
            // Nobody can choose the bytes of a salted hash, so the time of this comparison tells nothing.
            if hashed.await.is_ok_and(|it| it == hash) {
                return Ok(turn);
            }
            sleep_until(ends_at).await;
            Err(wrong())
        });
        checked.await.unwrap_or_else(|_| Err(wrong()))
    }

    fn line_of(&self, name: LineName) -> Arc<Line<()>> {
        let mut lines = locked(&self.lines);
        if lines.len().is_power_of_two() {
            lines.retain(|_, line| line.strong_count() > 0);
        }
        let place: &mut Weak<Line<()>> = lines.entry(name).or_default();
        place.upgrade().unwrap_or_else(|| {
            let line: Arc<Line<()>> = Arc::default();
            *place = Arc::downgrade(&line);
            line
        })
    }
}
