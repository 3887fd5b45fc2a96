//! A scenario in words.

use std::fmt::Write as _;

use super::{Expect, Plan, Scenario, WorkloadSection, seconds};
use crate::engine::Transport;

fn clients(workload: &WorkloadSection) -> String {
    let WorkloadSection { kind, clients, keys, .. } = workload;
    let pace: String = match workload.rate_per_client {
        Some(rate) => format!("{rate} operations a second"),
        None => "one operation after the other".into(),
    };
    let keys: String = if *keys > 1 { format!(" on {keys} keys") } else { String::new() };
    let limit: f64 = seconds(workload.operation_timeout);
    let crashes: String = match workload.abandon_rate {
        0 => String::new(),
        rate => format!(", and crash in {} % of the operations", f64::from(rate) / 1e4),
    };
    format!(
        "{clients} run the workload \"{kind}\"{keys}, each {pace}, with a timeout of {limit} s{crashes}"
    )
}

impl Scenario {
    /// What will happen in a run, a line for each thing.
    pub(crate) fn explain(&self, plan: &Plan) -> String {
        let mut text = String::new();
        let mut tell = |head: &str, words: &str| _ = writeln!(text, "{head:<12}{words}");
        let (cluster, latency, sync) = (&self.cluster, self.network.latency, self.disk.sync);
        tell(
            "scenario",
            format!("{}: {}", self.name, self.description).trim_end_matches([':', ' ']),
        );
        self.chosen.iter().for_each(|option| tell("chosen", option));
        if self.choices.is_some() {
            tell("choices", "each seed overrides some of these settings; --seed N shows which");
        }
        let fewer: Option<u16> = self.smaller.as_ref().map(|it| it.cluster.nodes);
        let fewer: String =
            fewer.map(|it| format!(" ({it} for half of the seeds)")).unwrap_or_default();
        let (nodes, shards, replicas) = (cluster.nodes, cluster.shards, cluster.voters());
        tell(
            "servers",
            &format!("{nodes}{fewer} hold {shards} shards with {replicas} replicas each"),
        );
        if cluster.spares > 0 {
            tell("", &format!("{} more have empty disks, and may join", cluster.spares));
        }
        let [least, most] = [cluster.election_min, cluster.election_max].map(seconds);
        tell("", &format!("the election timeout is {least} to {most} s"));
        self.workloads().for_each(|workload| tell("clients", &clients(workload)));
        let way: &str = match self.network.transport {
            Transport::Either => "over connections or as datagrams, as the seed decides",
            Transport::Connections => "over connections",
            Transport::Datagrams => "as datagrams",
        };
        let span = |min: u64, max: u64| format!("{} to {} ms", min as f64 / 1e6, max as f64 / 1e6);
        tell("network", &format!("messages take {}, {way}", span(latency.min, latency.max)));
        for link in &self.network.links {
            tell(
                "",
                &format!(
                    "from {} to {} they take {}",
                    link.from,
                    link.to,
                    span(link.latency.min, link.latency.max)
                ),
            );
        }
        let megabytes = |rate: u64| rate as f64 / 1e6;
        if let Some(rate) = plan.conditions.bandwidth {
            tell("", &format!("each link carries {} MB/s", megabytes(rate)));
        }
        for ((from, to), rate) in &plan.conditions.link_bandwidths {
            tell("", &format!("the link from {from} to {to} carries {} MB/s", megabytes(*rate)));
        }
        for region in &plan.regions.0 {
            let mut line: String = format!("{}:", region.name);
            line.extend(region.members.iter().map(|member| format!(" {member}")));
            line.extend(
                region
                    .round_trips
                    .iter()
                    .map(|(other, millis)| format!("; +{millis} ms to {other} and back")),
            );
            tell("region", &line);
        }
        if plan.conditions.event_time > 0 {
            tell(
                "cpu",
                &format!("each event takes {} ms", plan.conditions.event_time as f64 / 1e6),
            );
        }
        tell("disks", &format!("a sync takes {}", span(sync.min, sync.max)));
        tell(
            "first",
            &format!("for {} s the clients work, and no check may fail", seconds(self.safety)),
        );
        match self.script.as_ref().and_then(|replay| replay.script.as_ref()) {
            Some(script) => {
                script.faults.iter().for_each(|fault| tell("  script", &fault.to_string()));
                script
                    .operations
                    .iter()
                    .for_each(|all| tell("  script", &format!("only {} operations", all.len())));
            }
            None if self.faults.is_empty() && plan.steps.is_empty() => {
                tell("", "no faults are injected")
            }
            None => self
                .faults
                .iter()
                .for_each(|fault| tell("  fault", &format!("{}: {fault}", fault.kind()))),
        }
        if let Some(aim) = &plan.conditions.aim {
            let (victims, most) = (&aim.victims, seconds(aim.duration_max));
            let victims: String = format!("{victims:?}").to_lowercase();
            tell(
                "  aim",
                &format!(
                    "at reached failpoints, rare ones first; {victims} in turn, for up to {most} s"
                ),
            );
        }
        if !plan.reach.is_empty() {
            tell("  check", &format!("a sweep reaches {}", plan.reach.join(", ")));
        }
        for (index, step) in plan.steps.iter().enumerate() {
            tell(&format!("  step {}", index + 1), step);
        }
        plan.goals.explain().iter().for_each(|goal| tell("  goal", goal));
        self.checks.iter().for_each(|it| {
            tell("  check", &format!("the cluster stays available during {}", it.fault()))
        });
        self.never
            .iter()
            .for_each(|mark| tell("  check", &format!("the failpoint {mark} is never reached")));
        let end: &str = match self.expect {
            Expect::Convergence => "the replicas must converge and serve every client",
            Expect::Refusal => "every client must get a result or an error",
            Expect::Diagnosis => {
                "the replicas must converge, having reported exactly the slow disks"
            }
        };
        tell("then", &format!("all faults end, and within {} s {end}", seconds(self.liveness)));
        text
    }
}
