//! The client around an application. It waits for the cluster, runs the setup and the final check, and expires leases
//! as a real node does. It never crashes, and its calls wait out every fault.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_client::Client;
use kv_task::race;
use kv_types::lease;

use super::host::{Host, Port, Progress, fail};
use super::{Deployment, Program};
use crate::engine::tasks::sleep;
use crate::engine::{Input, Machine, Outbox};
use crate::kv::clients::caller::Caller;
use crate::kv::note::Note;
use crate::scenario::Scenario;

/// Longer than any run.
const DEADLINE: Duration = Duration::from_secs(100_000);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Harness {
    deployment: Arc<Deployment>,
    host: Host,
    is_done: bool,
}

impl Harness {
    pub(super) fn new(deployment: Arc<Deployment>, scenario: &Scenario) -> Self {
        Self { deployment, host: Host::new(scenario, false), is_done: false }
    }
}

async fn run(deployment: Arc<Deployment>, port: Port) -> Result<(), String> {
    let (hidden, client): (Client, Client) =
        (port.connect(true), port.client().with_deadline(DEADLINE));
    // The application should not spend its first deadline on the forming of the cluster.
    while hidden.keyspaces().await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    let call = async |name: &str, program: &Option<Program>| match program {
        Some(program) => program(client.clone())
            .await
            .map_err(|error| format!("{name} returned an error: {error}")),
        None => Ok(()),
    };
    let steps = async {
        call("the setup", &deployment.application.setup).await?;
        deployment.is_set_up.store(true, Relaxed);
        while deployment.running_count.load(Relaxed) > 0 {
            sleep(POLL_INTERVAL).await;
        }
        call("the final check", &deployment.application.finally).await
    };
    race(steps, reap(hidden)).await
}

/// Opening the leases creates their keyspace, so this waits until the application has done so.
async fn reap<T>(client: Client) -> T {
    loop {
        if client.keyspaces().await.is_ok_and(|view| view.catalog.named(lease::KEYSPACE).is_ok())
            && let Ok(leases) = client.leases().await
        {
            leases.reap().await
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Machine for Harness {
    type Note = Note;

    fn handle(&mut self, _now: u64, input: Input, out: &mut Outbox<Note>) {
        if let Input::Start = input {
            let deployment = Arc::clone(&self.deployment);
            self.host.start(out, move |port| Box::pin(run(deployment, port)));
        }
        self.host.receive(&input);
        while let Some(progress) = self.host.next(&self.deployment, out) {
            if let Progress::Returned(result) = progress {
                result.unwrap_or_else(|error| fail(out, "application", error));
                self.host.kill(out);
                self.is_done = true;
            }
        }
    }

    fn deadline(&self) -> Option<u64> {
        None
    }
}

impl Caller for Harness {
    fn is_done(&self) -> bool {
        self.is_done
    }

    fn waits_for(&self) -> &'static str {
        match self.deployment.is_set_up.load(Relaxed) {
            true => "the application's final check to return",
            false => "the application's setup to return",
        }
    }

    fn enable_journal(&mut self) {
        self.host.log.is_journaled = true;
    }
}
