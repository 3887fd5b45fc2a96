//! An operator who finalizes the upgrade as soon as every member supports the newest format version.
//!
//! The cluster itself must reject the request before that. The operator asks all the time, so that the upgrade happens
//! while clients work and nodes restart. It ends in the liveness phase, when all members report that they are done.

use std::time::Duration;

use kv_router::Call;
use kv_task::{Store as _, answer};
use kv_types::level::FormatLevel;
use kv_types::wire::{AdminRequest, Levels, MemberLevel};

use crate::engine::Boot;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::process::Setup;
use crate::kv::clients::tasks::Store;
use crate::scenario::Scenario;

/// Interval between two requests.
const PAUSE: Duration = Duration::from_millis(500);
/// Time limit of a request.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(in crate::kv) fn spawn(scenario: &Scenario, boot: &Boot) -> Box<dyn Caller> {
    Setup::operator(scenario, TIMEOUT).spawn(scenario, boot, run)
}

async fn run(store: Store) {
    loop {
        store.sleep(PAUSE).await;
        match store.call(Call::Levels).await.map(answer::levels) {
            Ok(levels) if store.is_final() && is_complete(&levels) => return,
            // Each request makes the leader announce the version, which a returning member must learn without help.
            Ok(levels) if !store.is_final() && levels.level == FormatLevel::NEWEST => {
                store.until_last_work().await;
            }
            _ => store.sleep(PAUSE).await,
        }
        _ = store.call(Call::Admin(AdminRequest::Upgrade)).await;
    }
}

fn is_complete(levels: &Levels) -> bool {
    let is_done =
        |member: &MemberLevel| (member.lock, member.behind_count) == (FormatLevel::NEWEST, 0);
    levels.level == FormatLevel::NEWEST
        && !levels.is_rising
        && levels.members.iter().all(|(_, member)| member.as_ref().is_some_and(is_done))
}
