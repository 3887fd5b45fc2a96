//! Combinations that no check can judge, because the store promises nothing for them. They are rejected before the run.

use crate::engine::{FaultKind, FaultSpec};
use crate::scenario::{Expect, Scenario};

/// Workloads in which a rejected request can succeed later, because permissions or keyspaces change.
const WITH_LATE_GRANTS: [&str; 4] = ["access", "tenants", "tokens", "keyspaces"];

/// Workloads that cannot share a cluster with others.
const ALONE: [(&[&str], &str); 3] = [
    (&["redis-caches"], "sets up the change feed and accounts for all notifications"),
    (&["access", "tenants", "tokens"], "enables permissions that other workloads lack"),
    (&["eventual", "eventual-mixed", "key-counts"], "accounts for all keys in the cluster"),
];

/// The error says why a scenario cannot be judged, and what to change.
pub(in crate::kv) fn check(scenario: &Scenario) -> Result<(), String> {
    let has = |kind: FaultKind| scenario.faults.iter().any(|fault| fault.kind() == kind);
    let any_of = |kinds: &[FaultKind]| kinds.iter().copied().find(|kind| has(*kind));
    let workload =
        |kinds: &[&str]| scenario.workloads().map(|it| it.kind).find(|it| kinds.contains(it));
    if let Some(bound) = scenario.cluster.lease_drift {
        let breaks = |fault: &&FaultSpec| match fault {
            FaultSpec::ClockDrift { drift_max, .. } => *drift_max > bound,
            FaultSpec::ClockFreeze { .. } | FaultSpec::ClockJump { ahead: 1.., .. } => true,
            _ => false,
        };
        if let Some(fault) = scenario.faults.iter().find(breaks) {
            return Err(format!(
                "leader leases are only safe while clocks keep their drift bound, which `{}` breaks: remove \
                 `cluster.lease_drift_max_ppm`, or set `run.validity = \"control\"` to see the stale reads",
                fault.kind()
            ));
        }
    }
    if let Some(kind) = workload(&WITH_LATE_GRANTS).filter(|_| has(FaultKind::Duplicate)) {
        return Err(format!(
            "\"{kind}\" cannot be combined with `duplicate`: the copy of a rejected request may be accepted later, \
             and the store relies on TCP to deliver no copies"
        ));
    }
    let clocks = [
        FaultKind::ClockDrift,
        FaultKind::ClockFreeze,
        FaultKind::ClockJump,
        FaultKind::WrongClock,
    ];
    if let Some((kind, fault)) = workload(&["tokens"]).zip(any_of(&clocks)) {
        return Err(format!(
            "\"{kind}\" cannot be combined with `{fault}`: its model of expiry needs clocks that agree"
        ));
    }
    let corruption: Option<FaultKind> = any_of(&[FaultKind::BitRot, FaultKind::Misapply]);
    if let Some(fault) =
        corruption.filter(|_| scenario.is_operator_careless && scenario.expect != Expect::Refusal)
    {
        return Err(format!(
            "`{fault}` cannot be combined with wiped disks or forced changes: a shard could lose two replicas at once"
        ));
    }
    if has(FaultKind::BitRot) && has(FaultKind::DiskFull) {
        return Err(
            "`bit-rot` cannot be combined with `disk-full`: repairing a log needs space".into()
        );
    }
    if scenario.expect == Expect::Diagnosis && workload(&["kv", "register"]).is_none() {
        return Err("`run.expect = \"diagnosis\"` needs single writes: use the workload \"kv\" or \"register\"".into());
    }
    if workload(&["deadlock"]).is_some() && scenario.cluster.pending_bytes_max < 1 << 16 {
        return Err(
            "the waiting requests of \"deadlock\" need `cluster.pending_bytes_max` of 65536".into(),
        );
    }
    for (kinds, reason) in ALONE.into_iter().filter(|_| !scenario.beside.is_empty()) {
        if let Some(kind) = workload(kinds) {
            return Err(format!("\"{kind}\" {reason}, so it must run alone: remove `beside`"));
        }
    }
    Ok(())
}
