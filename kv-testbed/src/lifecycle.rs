//! The lives of the servers, as nodes of the [host](super::host).
//!
//! A node's task boots the machine from the contents of its disk, puts it into the server's slot
//! and then waits for ever, with a guard that empties the slot when the task is dropped. Killing
//! the node drops the task, and with it the machine: only the disk survives. Restarting the node
//! begins another task. The driver, which steps the machines in their slots, waits for a slot to be
//! filled or emptied, never for a number of turns: a host may pick the next task at random.
//!
//! The system itself is lent to the task that boots a machine, and given back with the outcome.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::host::{Node, Running, turn};
use super::panic::catch;
use super::process::ProcessId;
use super::system::{Boot, System, Violation};

/// Turns after which a node that neither starts nor dies is taken for a defect of the simulator.
const TURNS_MAX: u32 = 1_000_000;

pub(crate) struct Lifecycle<S: System> {
    shared: Arc<Shared<S>>,
    nodes: Vec<Option<Box<dyn Node>>>,
}

struct Shared<S: System> {
    slots: Vec<Mutex<Option<S::Server>>>,
    lent: Mutex<Lent<S>>,
}

enum Lent<S> {
    Nothing,
    Before(S, Boot),
    After(S, Result<(), Violation>),
}

/// Empties the slot when its node's task is dropped.
struct Tenancy<S: System> {
    shared: Arc<Shared<S>>,
    index: usize,
}

impl<S: System> Drop for Tenancy<S> {
    fn drop(&mut self) {
        let machine = lock(&self.shared.slots[self.index]).take();
        // A machine that a panic has left in a strange state may panic again when it is dropped.
        let _ = catch(|| drop(machine));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<S: System> Lifecycle<S> {
    pub(crate) fn new(servers: u16) -> Self {
        let slots = (0..servers).map(|_| Mutex::new(None)).collect();
        let shared = Arc::new(Shared { slots, lent: Mutex::new(Lent::Nothing) });
        Self { shared, nodes: (0..servers).map(|_| None).collect() }
    }

    /// A server's machine, none while it is down.
    #[inline]
    pub(crate) fn slot(&self, index: u16) -> MutexGuard<'_, Option<S::Server>> {
        lock(&self.shared.slots[usize::from(index)])
    }

    /// Starts a life of a server, and gives the system back.
    pub(crate) async fn start(
        &mut self,
        host: &dyn Running,
        index: u16,
        system: S,
        boot: Boot,
    ) -> (S, Result<(), Violation>) {
        *lock(&self.shared.lent) = Lent::Before(system, boot);
        match &mut self.nodes[usize::from(index)] {
            Some(node) => node.restart(),
            node @ None => *node = Some(create_node(host, &self.shared, index)),
        }
        for _ in 0..TURNS_MAX {
            if let Some(result) = self.take_back() {
                return result;
            }
            turn().await;
        }
        panic!("the node of {} never ran its task", ProcessId::Server(index));
    }

    fn take_back(&self) -> Option<(S, Result<(), Violation>)> {
        let mut lent = lock(&self.shared.lent);
        match std::mem::replace(&mut *lent, Lent::Nothing) {
            Lent::After(system, result) => Some((system, result)),
            other => {
                *lent = other;
                None
            }
        }
    }

    /// Ends a life of a server.
    pub(crate) async fn kill(&mut self, index: u16) {
        let Some(node) = &mut self.nodes[usize::from(index)] else { return };
        node.kill();
        for _ in 0..TURNS_MAX {
            if self.slot(index).is_none() {
                return;
            }
            turn().await;
        }
        panic!("the task of {} never died", ProcessId::Server(index));
    }
}

fn create_node<S: System>(
    host: &dyn Running,
    shared: &Arc<Shared<S>>,
    index: u16,
) -> Box<dyn Node> {
    let shared = Arc::clone(shared);
    let begin = move || Box::pin(live(Arc::clone(&shared), usize::from(index))) as _;
    host.node(ProcessId::Server(index).to_string(), Box::new(begin))
}

/// The only task of a server's node.
async fn live<S: System>(shared: Arc<Shared<S>>, index: usize) {
    let _tenancy = Tenancy { shared: Arc::clone(&shared), index };
    boot(&shared, index);
    drop(shared);
    std::future::pending::<()>().await;
}

fn boot<S: System>(shared: &Shared<S>, index: usize) {
    let mut lent = lock(&shared.lent);
    let Lent::Before(mut system, boot) = std::mem::replace(&mut *lent, Lent::Nothing) else {
        panic!("the driver lends the system before it starts a node");
    };
    let result = match catch(|| system.boot(boot)) {
        Ok(Ok(machine)) => {
            *lock(&shared.slots[index]) = Some(machine);
            Ok(())
        }
        Ok(Err(detail)) => Err(Violation {
            check: "recovery",
            detail: format!("{} cannot start: {detail}", boot.process),
        }),
        Err(panic) => {
            Err(Violation { check: "panic", detail: format!("{} at start: {panic}", boot.process) })
        }
    };
    *lent = Lent::After(system, result);
}
