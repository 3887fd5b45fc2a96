//! The store as the engine sees it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use kv_core::node::{Event, Node};
use kv_core::tables::SortedMap;
use kv_storage::mutants::Mutants;
use kv_storage::vfs::{DiskFaults, SimDisk, SimDiskCounters, SimError, SpaceRule};
use kv_types::availability::few_copies;
use kv_types::cluster::ClusterMap;
use kv_types::connection::{ATTEMPT_INTERVAL, undelivered_max};
use kv_types::id::{Incarnation, NodeId, ShardId};
use kv_types::rng::Rng as CoreRng;
use kv_types::time::Instant;
use kv_types::{ring, wire};

use crate::engine::{
    Boot, Caption, Check, Conditions, Draw, FaultEvent, FaultKind, FaultSpec, Fitness, Health,
    IoToken, Measures, Operation, Operations, Part, Patience, ProcessId, Rng, Step, System,
    Violation, World,
};
use crate::kv::checks::admission::Admission;
use crate::kv::checks::clock_part::ClockPart;
use crate::kv::checks::diagnosis::Diagnosis;
use crate::kv::checks::invariants::Invariants;
use crate::kv::checks::leaders::{self, Placing};
use crate::kv::checks::losses::Losses;
use crate::kv::checks::membership::{Changes, replicas, settled};
use crate::kv::checks::monitor::Monitor;
use crate::kv::checks::progress::Progress;
use crate::kv::checks::timeline::Timeline;
use crate::kv::checks::{availability, cells, judge};
use crate::kv::clients::application::{Application, Deployment};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::quiet;
use crate::kv::clients::groups::{self, Group};
use crate::kv::clients::operator::{self, Orders};
use crate::kv::clients::upgrader;
use crate::kv::cluster::calendar::Calendar;
use crate::kv::cluster::copies::Copies;
use crate::kv::cluster::disks::{self, RESERVE_BYTES, Repairs};
use crate::kv::cluster::handshakes::HomeCluster;
use crate::kv::cluster::release::{Release, Releases};
use crate::kv::cluster::replica::{address_of, alias_of, server_at};
use crate::kv::cluster::server::{Server, Settings, empty_identity, node_config};
use crate::kv::cluster::{relay, wall_clocks};
use crate::kv::marks::{self, SafetyNets};
use crate::kv::note::Note;
use crate::kv::{picture, workloads};
use crate::scenario::{AvailabilityCheck, DiskSpace, Expect, Memory, Rotting, Scenario};

/// Calls of a Vfs among which a crash chooses: a write of the log with a new segment and a release,
/// and a step of the engine, make about as many.
const CALLS_PER_WRITE_MAX: u64 = 24;

/// The store: its disks, the memory of the checks, and the clients' history.
#[derive(Debug)]
pub struct KvSystem {
    scenario: Scenario,
    mutants: Mutants,
    disks: SortedMap<ProcessId, SimDisk>,
    /// Servers whose disks are still those that form the cluster, with the ids of their nodes.
    founders: SortedMap<ProcessId, NodeId>,
    /// The newest map that any server has had.
    map: Option<ClusterMap>,
    changes: Changes,
    invariants: Invariants,
    monitor: Monitor,
    progress: Progress,
    losses: Losses,
    safety_nets: SafetyNets,
    clock_part: ClockPart,
    /// Set if the workload moves the wall clocks. It then checks timestamps instead of `clock_part`.
    calendar: Option<Calendar>,
    diagnosis: Option<Diagnosis>,
    admission: Option<Admission>,
    observer: Option<cells::Observer>,
    /// The first is that of the scenario's own workload.
    groups: Vec<Group>,
    quiet: Quiet,
    repairs: Repairs,
    timeline: Timeline,
    releases: Releases,
    copies: Copies,
    home: HomeCluster,
    /// The server whose next boot starts another cluster.
    next_foreign: Option<ProcessId>,
    /// Drawn at the first boot.
    placing: Option<Placing>,
    /// The server whose wall clock is wrong, and the wall time at which its clock shows zero.
    wrong_clock: Option<(ProcessId, Duration)>,
    /// The nanoseconds by which the timeline has set each wall clock ahead.
    clock_errors: SortedMap<ProcessId, Arc<AtomicI64>>,
    has_set_clocks: bool,
    orders: Orders,
    /// The release that each server ran last, and how often one was exchanged for the other.
    exchanges: (SortedMap<ProcessId, Release>, u64),
}

/// Results of the liveness phase before the clients began to work again. The engine asks from one
/// thread, but through a shared reference; hence the cells.
#[derive(Debug)]
struct Quiet {
    /// Pause of the clients.
    length: Duration,
    /// Beginning of the phase; 0 before.
    began: AtomicU64,
    /// True if the replicas were equal once while the clients were quiet.
    seen_equal: AtomicBool,
}

impl Quiet {
    fn new(length: Duration) -> Self {
        Self { length, began: AtomicU64::new(0), seen_equal: AtomicBool::new(false) }
    }

    /// Returns true if the replicas have been equal, and the pause is not over.
    fn has_passed_early(&self, now: u64) -> bool {
        self.seen_equal.load(Ordering::Relaxed) && self.lasts(now)
    }

    fn lasts(&self, now: u64) -> bool {
        Duration::from_nanos(now - self.began.load(Ordering::Relaxed)) < self.length
    }

    /// Replicas must become equal by themselves: a new write would hide that they had not.
    fn check(&self, now: u64, equal: &Result<(), String>) -> Result<(), String> {
        let _ = self.began.compare_exchange(0, now, Ordering::Relaxed, Ordering::Relaxed);
        if self.lasts(now) && equal.is_ok() {
            self.seen_equal.store(true, Ordering::Relaxed);
        }
        match self.seen_equal.load(Ordering::Relaxed) {
            true => Ok(()),
            false => Err("the replicas did not converge while idle".into()),
        }
    }
}

impl KvSystem {
    /// A cluster of empty disks.
    pub(super) fn new(scenario: &Scenario, mutants: Mutants) -> Result<Self, String> {
        let cluster = &scenario.cluster;
        node_config(cluster, &empty_identity(NodeId(1)))
            .validate()
            .map_err(|errors| errors.to_string())?;
        let quiet = quiet(scenario);
        if Duration::from_nanos(scenario.liveness) <= quiet {
            return Err(format!(
                "`run.liveness_seconds` must be above {}: after the faults end, clients wait that long \
                 before their final requests",
                quiet.as_secs()
            ));
        }
        let groups: Vec<Group> = groups::of(scenario)?;
        let workload = groups[0].workload;
        if cluster.is_born_closed && scenario.workload.kind != "access" {
            return Err("`cluster.first_rights` needs the workload `access`".into());
        }
        let servers = (0..cluster.nodes + cluster.spares).map(ProcessId::Server);
        let founders = (0..cluster.nodes).map(ProcessId::Server).zip((1..).map(NodeId));
        let founders = founders.collect();

        marks::listen();
        Ok(Self {
            scenario: scenario.clone(),
            mutants,
            disks: servers.map(|server| (server, disks::new(cluster.disk_bytes))).collect(),
            founders,
            map: None,
            changes: Changes::default(),
            invariants: Invariants::default(),
            monitor: Monitor::new(scenario, groups.iter().any(|it| it.workload.breaks_rules())),
            progress: Progress::default(),
            losses: Losses::default(),
            safety_nets: SafetyNets::new(&scenario.never)?,
            clock_part: ClockPart::of(scenario),
            calendar: workload.moves_clocks().then(Calendar::default),
            diagnosis: (scenario.expect == Expect::Diagnosis)
                .then(|| Diagnosis::new(scenario.safety)),
            admission: workload
                .tests_admission()
                .then(|| Admission::new(cluster.pending_bytes_max)),
            observer: cells::Observer::of(scenario),
            groups,
            quiet: Quiet::new(quiet),
            repairs: Repairs::default(),
            timeline: Timeline::new(scenario),
            releases: Releases::new(scenario),
            copies: Copies::default(),
            home: HomeCluster::default(),
            next_foreign: None,
            placing: None,
            wrong_clock: None,
            clock_errors: SortedMap::new(),
            has_set_clocks: false,
            orders: Orders::default(),
            exchanges: Default::default(),
        })
    }
}

impl KvSystem {
    /// Puts a user's application in the place of the empty one.
    pub(super) fn with_application(mut self, application: Application) -> Self {
        self.groups[0].deployment = Some(Deployment::new(application));
        self
    }

    /// The client that finalizes a rolling upgrade. It follows the workloads and the operator of random changes.
    fn upgrader(&self) -> Option<ProcessId> {
        let has_operator = self.scenario.membership().is_some_and(|plan| plan.changes != Some(0));
        let index: u16 = self.scenario.client_count() + u16::from(has_operator);
        self.scenario.mixes_releases().then_some(ProcessId::Client(index))
    }

    /// Returns true if the group has a healthy leader that reaches a healthy majority.
    fn has_quorum(&self, group: u32, health: &Health) -> bool {
        let Some(leader) = self.leader_of(group) else { return false };
        let is_fit = |it: &&ProcessId| {
            health.of_server(**it).min(health.between(leader, **it)) == Fitness::Healthy
        };
        let voters = || self.disks.keys().filter(|server| self.is_voter(**server, group));
        is_fit(&&leader) && 2 * voters().filter(is_fit).count() > voters().count()
    }

    fn has_application(&self) -> bool {
        self.groups.iter().any(|group| group.deployment.is_some())
    }

    /// A server may call its data damaged only if its disk was, and must not give up more than is.
    fn check_damage(&self, server: ProcessId, event: &Event) -> Result<(), Violation> {
        match event {
            Event::Damaged(damage)
            | Event::Interrupted(damage)
            | Event::CorruptionFound { damage, .. }
                if self.disks[&server].counters().bits_rotten == 0 =>
            {
                let detail = format!("{server} reports corruption on a healthy disk: {damage}");
                Err(Violation { check: "false-damage", detail })
            }
            // Release 0.5.0 knows no other repair.
            Event::Damaged(damage)
                if self.scenario.rotting.is_tables_only() && self.upgrader().is_none() =>
            {
                let detail = format!("{server} gives up all its data for one table: {damage}");
                Err(Violation { check: "keeps-data", detail })
            }
            _ => Ok(()),
        }
    }

    /// Checks that no table of any server is damaged, even if it was never read.
    fn check_whole(&self, world: &World<'_, Self>) -> Result<(), String> {
        // A removed node no longer reads its disk.
        replicas(world).filter(|(server, _)| self.is_member(*server)).try_for_each(
            |(server, replica)| {
                let incarnation = replica.node().identity().incarnation;
                let whole = disks::check_whole(&self.disks[&server], incarnation);
                whole.map_err(|damage| format!("{server} has not noticed that {damage}"))
            },
        )
    }

    /// The rule by which a disk notices that it is full.
    fn space_rule(&self, seed: u64) -> SpaceRule {
        match self.scenario.disk_space {
            DiskSpace::Kept => SpaceRule::Kept,
            DiskSpace::Copied => SpaceRule::Copied,
            DiskSpace::Late => SpaceRule::Late,
            DiskSpace::Any => match CoreRng::fork(seed, "space").below(3) {
                0 => SpaceRule::Kept,
                1 => SpaceRule::Copied,
                _ => SpaceRule::Late,
            },
        }
    }

    fn on_node_event(
        &mut self,
        step: Step,
        node: Option<&Node>,
        event: &Event,
    ) -> Result<(), Violation> {
        let Some(node) = node else { return Ok(()) };
        self.check_damage(step.process, event)?;
        self.repairs.on_event(step.process, event);
        match event {
            Event::Joined => {
                if let Some(record) = &node.identity().cluster {
                    self.home.get_or_init(|| record.id);
                    self.invariants.on_formed(&ring::initial_map(record));
                }
            }
            Event::MapChanged { version } => {
                let is_new = self.map.as_ref().is_none_or(|map| map.version < *version);
                self.map = node.map().filter(|_| is_new).cloned().or_else(|| self.map.take());
            }
            _ => {}
        }
        self.timeline.on_event(step.now, step.process, event);
        self.groups.iter_mut().for_each(|it| it.history.on_node_event(step.process, event));
        self.invariants.on_event(step.process, node, self.map.as_ref(), event)
    }
}

impl System for KvSystem {
    type Note = Note;
    type Server = Server;
    type Client = Box<dyn Caller>;

    const MARKS: &'static [&'static str] = kv_types::marks::NAMES;
    const DEFAULT_MARK_COUNT: usize = kv_types::marks::Mark::PrepareProposed as usize + 1;

    fn take_reached(&mut self, reached: &mut Vec<usize>) {
        marks::take(reached);
    }

    fn prepare(&mut self, conditions: &Conditions) {
        self.timeline.allowances.add_limits(conditions);
        self.clock_part.add_timeline(&conditions.timeline);
    }

    fn convergence_allowance(&self) -> u64 {
        // The final requests read every key, and may do so one by one.
        let keys = self.scenario.workloads().map(|it| it.keys.min(1_000));
        let waits: bool = self.scenario.workloads().any(|it| it.kind == "status");
        // That workload first waits for the warnings to clear.
        u64::from(waits) * 30_000_000_000
            + self.timeline.allowances.for_round_trips(600 + 8 * keys.max().unwrap_or(0))
    }

    fn operate(&mut self, operation: Operation, server: ProcessId) -> bool {
        let is_possible: bool = match operation {
            Operation::TransferLeader(group) => self.is_voter(server, group),
            // Earlier orders may still change that.
            _ if self.orders.changes_members() => true,
            _ => self.is_member(server) != (operation == Operation::Add),
        };
        is_possible.then(|| self.orders.add(operation, server)).is_some()
    }

    fn may_wipe(&self, server: ProcessId) -> bool {
        let is_redundant = |map: &ClusterMap| !map.is_moving() && few_copies(map).is_none();
        self.is_member(server)
            && !self.orders.changes_members()
            && self.map.as_ref().is_some_and(is_redundant)
    }

    fn wipe(&mut self, server: ProcessId) {
        self.disks[&server].wipe();
        self.founders.remove(&server);
        self.invariants.on_wipe(server);
        self.orders.add_wiped(server);
    }

    fn set_wall_clock_error(&mut self, server: ProcessId, error: i64) {
        self.has_set_clocks = true;
        self.clock_errors.entry(server).or_default().store(error, Ordering::Relaxed);
    }

    fn task_epoch(&self) -> Option<Duration> {
        self.has_application().then_some(wall_clocks::UNIX_EPOCH)
    }

    fn boot(&mut self, boot: Boot) -> Result<Server, String> {
        if boot.restart_count == 0 {
            self.disks[&boot.process].set_space_rule(self.space_rule(boot.seed));
        }
        self.calendar.iter().for_each(|calendar| calendar.on_boot(boot.process));
        let fresh_incarnation = Incarnation(CoreRng::fork(boot.seed, "incarnation").next_u64());
        let release = self.releases.choose(&boot);
        self.releases.set(boot.process, release);
        if self.wrong_clock.is_none() && self.scenario.faults.contains(&FaultSpec::WrongClock) {
            self.wrong_clock =
                Some(wall_clocks::draw_wrong_clock(self.scenario.cluster.nodes, boot.seed));
        }
        let wrong = self.wrong_clock.filter(|(server, _)| *server == boot.process);
        // Handshakes decode each message once more, and matter only with this fault.
        let has_handshakes: bool =
            self.scenario.faults.iter().any(|fault| fault.kind() == FaultKind::ForeignCluster);
        let is_foreign: bool = self.next_foreign.take() == Some(boot.process);
        let settings = Settings {
            home: (has_handshakes || is_foreign).then(|| HomeCluster::clone(&self.home)),
            is_foreign: false,
            server: boot.process,
            address: match boot.restart_count {
                life @ 1.. if self.scenario.cluster.changes_addresses => {
                    alias_of(boot.process, life)
                }
                _ => address_of(boot.process),
            },
            placing: *self.placing.get_or_insert_with(|| Placing::draw(&self.scenario, boot.seed)),
            zone: self.groups.iter().find_map(|it| it.workload.zone(&self.scenario, boot.process)),
            copies: self.copies.clone(),
            probe: self.monitor.probe(boot.process),
            admission: self.admission.clone(),
            unix_epoch: wrong
                .map_or_else(|| wall_clocks::unix_epoch(&self.scenario, &boot), |it| it.1),
            clock_error: Arc::clone(self.clock_errors.entry(boot.process).or_default()),
            calendar: self.calendar.clone(),
            has_users: self.groups[0].workload.has_users(),
            is_observed: self.observer.is_some(),
            replay_count: 0,
            release,
            releases: self.releases.clone(),
            cluster: self.scenario.cluster.clone(),
            mutants: self.mutants,
            disk: self.disks[&boot.process].clone(),
            seed: boot.seed,
            founder: self.founders.get(&boot.process).copied(),
        };
        let who = (boot.process, fresh_incarnation);
        if is_foreign {
            return Server::boot(settings.into_foreign(), who, Instant::from_nanos(boot.now));
        }
        let server = Server::boot(settings, who, Instant::from_nanos(boot.now))?;
        let before = self.exchanges.0.insert(boot.process, server.release());
        self.exchanges.1 += u64::from(before.is_some_and(|before| before != server.release()));
        Ok(server)
    }

    fn client(&mut self, boot: Boot) -> Box<dyn Caller> {
        let scenario = &self.scenario;
        if let ProcessId::Client(index) = boot.process
            && let Some((group, index)) = groups::find(&mut self.groups, index)
        {
            let boot = Boot { process: ProcessId::Client(index), ..boot };
            let mut client: Box<dyn Caller> = match (&group.deployment, &self.calendar) {
                (Some(deployment), _) => deployment.client(&group.scenario, boot),
                (None, Some(calendar)) => {
                    workloads::time::client(&group.scenario, boot, calendar.clone())
                }
                (None, None) => group.workload.client(&group.scenario, boot),
            };
            if group.journal.is_some() {
                client.enable_journal();
            }
            return client;
        }
        let random = scenario.membership().filter(|plan| plan.changes != Some(0));
        match random.filter(|_| boot.process == ProcessId::Client(scenario.client_count())) {
            Some(plan) => operator::spawn(scenario, plan, &boot),
            None if Some(boot.process) == self.upgrader() => upgrader::spawn(scenario, &boot),
            None => self.orders.spawn(scenario, &boot),
        }
    }

    fn patience(&self) -> Patience {
        let nanos = |duration: Duration| duration.as_nanos() as u64;
        Patience {
            undelivered_max: undelivered_max().map(nanos),
            attempt_interval: nanos(ATTEMPT_INTERVAL),
        }
    }

    fn crash(
        &mut self,
        server: ProcessId,
        machine: &mut Server,
        in_flight: &[IoToken],
        rng: &mut Rng,
    ) {
        if machine.is_foreign() {
            return;
        }
        self.invariants.on_crash(server);
        self.calendar.iter().for_each(|calendar| calendar.on_crash(server, self.disks.len()));
        let disk = &self.disks[&server];
        if !in_flight.is_empty() {
            if rng.chance(500_000) {
                disk.fail_from_sync();
            } else {
                disk.fail_from_call(rng.below(CALLS_PER_WRITE_MAX));
            }
            machine.crash_during_io();
        }
        disk.crash(&mut CoreRng::fork(rng.next_u64(), "crash"));
    }

    fn fail_sync(
        &mut self,
        server: ProcessId,
        machine: &mut Server,
        _in_flight: &[IoToken],
        rng: &mut Rng,
    ) {
        if machine.is_foreign() {
            return;
        }
        self.invariants.on_crash(server);
        let disk = &self.disks[&server];
        disk.set_faults(DiskFaults::default(), CoreRng::fork(rng.next_u64(), "failed sync"));
        disk.fail_next_sync(SimError::Io);
        machine.crash_during_io();
        disk.clear_faults();
    }

    fn after_server_step(
        &mut self,
        step: Step,
        machine: &Server,
        notes: &mut Vec<Note>,
    ) -> Result<(), Violation> {
        if machine.is_foreign() {
            return Ok(());
        }
        self.safety_nets.on_step(step)?;
        for note in notes.drain(..) {
            match note {
                Note::Node(event) => {
                    let node = machine.replica().map(|replica| replica.node());
                    self.on_node_event(step, node, &event)?;
                }
                // No other node has this log.
                Note::Applied(applied) if applied.shard == ShardId::LOCAL => {}
                Note::Applied(applied) => self.invariants.on_applied(step.process, &applied)?,
                Note::Client(event) => {
                    if let Some(observer) = &mut self.observer {
                        observer
                            .on_traffic(step.now, *event.downcast().expect("servers note traffic"));
                    }
                }
                Note::Wiped => {
                    self.founders.remove(&step.process);
                    self.invariants.on_wipe(step.process);
                }
                Note::Misapplied(shard) => self.invariants.on_misapplied(step.process, shard),
                Note::Forgotten(shard) => self.invariants.on_forgotten(step.process, shard),
                Note::Operator(_) => {}
            }
        }
        if let (Some(diagnosis), Some(replica)) = (&mut self.diagnosis, machine.replica()) {
            diagnosis.on_step(step, replica.node())?;
        }
        match machine.replica().and_then(|replica| replica.node().last_issued()) {
            Some(last) => {
                self.groups.iter_mut().for_each(|it| it.history.on_issued(step.now, last.1));
                match &self.calendar {
                    Some(calendar) => calendar.on_issued(step.now, last.1),
                    None => self.clock_part.on_step(step.process, step.now, last),
                }
            }
            None => Ok(()),
        }
    }

    fn after_client_step(
        &mut self,
        step: Step,
        _machine: &Self::Client,
        notes: &mut Vec<Note>,
    ) -> Result<(), Violation> {
        self.safety_nets.on_step(step)?;
        for note in notes.drain(..) {
            match note {
                Note::Client(event) => {
                    if let Some(violation) = event.downcast_ref::<Violation>() {
                        return Err(violation.clone());
                    } else if let ProcessId::Client(index) = step.process
                        && let Some((group, index)) = groups::find(&mut self.groups, index)
                    {
                        group.on_event(step.now, index, &*event, &mut self.timeline);
                    }
                }
                Note::Operator(crate::kv::note::OperatorEvent::Forced(node)) => {
                    self.groups.iter_mut().for_each(|it| it.history.on_forced_removal(node));
                }
                Note::Operator(event) => self.changes.on_event(event),
                Note::Node(_)
                | Note::Applied(_)
                | Note::Wiped
                | Note::Misapplied(_)
                | Note::Forgotten(_) => {}
            }
        }
        Ok(())
    }

    fn on_fault(&mut self, now: u64, fault: &FaultEvent, lasting: u32) {
        self.timeline.on_fault(now, fault, lasting);
        self.groups.iter_mut().for_each(|it| it.on_fault(now, fault.kind));
    }

    fn inspect(&mut self, world: &World<'_, Self>, health: &Health) {
        self.progress.inspect(&self.scenario, world, health);
        // A copy that only a cache has is not intact, although it may be read for a while.
        if self.scenario.rotting.is_tables_only()
            && self.scenario.cluster.memory == Memory::Uncached
        {
            self.losses.inspect(self.scenario.cluster.shards, world);
        }
        let has_quorum = (0..=self.scenario.cluster.shards).all(|it| self.has_quorum(it, health));
        self.timeline.allowances.inspect(world.now(), health, has_quorum);
    }

    fn rot(&mut self, server: ProcessId, rng: &mut Rng) -> Option<String> {
        self.losses.on_rot();
        let rotting: Rotting = self.scenario.rotting;
        if rotting != Rotting::TablesEverywhere {
            return disks::rot(&self.disks[&server], rotting, rng);
        }
        // Several files of each disk, or the corrupt blocks would hardly ever overlap.
        let hits = self.disks.iter().flat_map(|disk| [disk; 3]);
        let hits = hits
            .filter_map(|(of, disk)| Some(format!("{} on {of}", disks::rot(disk, rotting, rng)?)));
        Some(hits.collect::<Vec<String>>().join(", "))
    }

    fn set_full(&mut self, server: ProcessId, is_full: bool, rng: &mut Rng) {
        let disk = &self.disks[&server];
        let capacity: Option<u64> = is_full.then(|| disk.used_space() + rng.below(RESERVE_BYTES));
        disk.set_capacity(capacity.or(self.scenario.cluster.disk_bytes));
        self.progress.set_full(server, is_full);
        self.timeline.full_disks.set(server, is_full, self.disks.len());
    }

    fn misapply(&mut self, machine: &mut Server) {
        machine.misapply();
    }

    fn copy_disk(&mut self, server: ProcessId) {
        self.copies.take(&self.disks[&server]);
    }

    fn restore_disk(&mut self, server: ProcessId) {
        self.copies.restore(server, &self.disks[&server]);
    }

    fn prepare_foreign(&mut self, server: ProcessId) {
        self.next_foreign = Some(server);
    }

    fn set_slow(&mut self, now: u64, server: ProcessId, is_slow: bool) {
        self.timeline.on_slow(now, server, is_slow);
        self.diagnosis.iter_mut().for_each(|it| it.on_slow(now, server, is_slow));
    }

    fn fault_count(&self, kind: FaultKind) -> Option<u64> {
        let sum = |count: fn(SimDiskCounters) -> u64| {
            Some(self.disks.values().map(|disk| count(disk.counters())).sum())
        };
        match kind {
            FaultKind::BitRot => sum(|counters| counters.bits_rotten),
            FaultKind::TornWrite => {
                sum(|counters| counters.torn + counters.zeroed + counters.reordered)
            }
            FaultKind::FailedSync => sum(|counters| counters.sync_errors),
            FaultKind::Membership => Some(self.changes.sum()),
            FaultKind::Misapply => Some(self.invariants.misapplied()),
            FaultKind::Exchange => Some(self.exchanges.1),
            FaultKind::WrongClock => Some(self.wrong_clock.is_some().into()),
            _ => None,
        }
    }

    fn is_member(&self, server: ProcessId) -> bool {
        match &self.map {
            None => self.founders.contains_key(&server),
            Some(map) => map.members.iter().any(|member| server_at(&member.address) == server),
        }
    }

    fn leaders(&self) -> Vec<ProcessId> {
        self.invariants.leaders()
    }

    fn leader_of(&self, group: u32) -> Option<ProcessId> {
        self.invariants.leader_of(ShardId(group))
    }

    fn is_voter(&self, server: ProcessId, group: u32) -> bool {
        let Some(map) = &self.map else { return self.is_member(server) };
        let entry = map.shards.iter().filter(|entry| entry.shard == ShardId(group));
        entry
            .flat_map(|entry| &entry.voters)
            .any(|voter| map.address(*voter).map(server_at) == Some(server))
    }

    fn converged(&self, world: &World<'_, Self>) -> Result<(), String> {
        if self.scenario.expect == Expect::Refusal {
            if self.scenario.rotting.is_tables_only() {
                judge::repaired_if_possible(world)?;
            }
            return judge::refused(world);
        }
        // An application may leave TTLs and leases behind, so its cluster need never become idle.
        if self.has_application() {
            return judge::served(world, self.upgrader())
                .and_then(|()| judge::equal_replicas(world));
        }
        let counting = || Err("idle traffic is still being measured".into());
        if self.monitor.is_counting(world.now()) {
            return counting();
        }
        // Comparing the replicas takes long, and is in vain while the clients are still quiet.
        if self.quiet.has_passed_early(world.now()) {
            judge::served(world, self.upgrader())?;
        }
        let changes = self.scenario.membership().map_or(Ok(()), |_| settled(world));
        // A new cluster starts at the newest level, and an upgraded one must reach it.
        let raised = if judge::has_old_release(world) { Ok(()) } else { judge::raised(world) };
        let equal = changes.and(raised).and_then(|()| judge::equal_replicas(world));
        let became_equal = self.quiet.check(world.now(), &equal);
        equal.and(became_equal).and_then(|()| judge::served(world, self.upgrader()))?;
        judge::released(world)?;
        if self.scenario.is_eventual() {
            cells::converged(world, self.has_set_clocks)?;
        } else {
            judge::swept(world)?;
        }
        if self.groups[0].workload.leaves_nothing() {
            judge::emptied(world)?;
        }
        if self.scenario.cluster.changes_addresses {
            judge::located(world, self.monitor.logged_map())?;
        }
        self.scenario.cluster.scrub.map_or(Ok(()), |_| self.check_whole(world))?;
        if self.monitor.begin_counting(world.now()) { counting() } else { Ok(()) }
    }

    fn finish(&mut self, world: &World<'_, Self>) -> Vec<Check> {
        // A run that has ended early may have left a node in the middle of a step.
        if world.is_complete() {
            replicas(world).for_each(|(_, replica)| replica.node().check_invariants());
        }
        let kinds = || self.scenario.faults.iter().map(FaultSpec::kind);
        let mut checks = vec![
            Check::pass("one-leader-per-term", "no shard had two leaders in one term"),
            Check::pass("commit-rule", "leaders committed only through entries of their own term"),
            Check::pass("contradiction", "no node received an impossible message"),
            Check::pass("same-entries", "all replicas applied the same log entries"),
            Check::pass("same-states", "all replicas reached the same state"),
            Check::pass("quorums-overlap", "quorums of consecutive configurations overlapped"),
            Check::pass("members-lead", "every leader was a voter with a current configuration"),
            Check::pass("one-life-per-node", "no node reused its identity after losing its data"),
            match self.calendar {
                Some(_) => Check::pass(
                    "clock-part",
                    "timestamps showed true time wherever it could be known",
                ),
                None => self.clock_part.judge(),
            },
            self.progress.judge(),
        ];
        checks.extend(self.monitor.judge());
        checks.extend(self.safety_nets.judge());
        checks.extend(self.losses.judge());
        if self.scenario.is_eventual()
            && world.is_complete()
            && let Ok(cells) = cells::converged(world, self.has_set_clocks)
        {
            self.groups[0].history.on_cells(cells);
        }
        for Group { scenario, history, .. } in &self.groups {
            checks.push(judge::durability(&**history, scenario, world));
            checks.extend(history.judge(scenario, &self.timeline, world.is_complete()));
        }
        checks.extend(self.observer.iter().flat_map(cells::Observer::checks));
        checks.extend(self.copies.wrong_refusal());
        // A timeline declares its faults without a duration. It may fill just one disk, which rejects no write.
        let fills_at_random: bool = self
            .scenario
            .faults
            .iter()
            .any(|fault| matches!(fault, FaultSpec::DiskFull { duration: 1.., .. }));
        for kind in kinds() {
            match kind {
                FaultKind::BitRot => checks.push(self.repairs.judge()),
                // Where it is to be asked for that writes go on, hardly any is refused.
                FaultKind::DiskFull if self.scenario.checks.is_empty() && fills_at_random => {
                    checks.push(self.timeline.full_disks.judge());
                }
                FaultKind::Copy => checks.push(self.copies.judge()),
                FaultKind::Misapply => checks.push(self.invariants.judge_misapplied()),
                _ => {}
            }
        }
        if let Some(plan) = self.scenario.membership() {
            checks.push(self.changes.judge(plan, &self.invariants));
        }
        checks.extend(self.diagnosis.iter().filter(|_| world.is_complete()).map(Diagnosis::judge));
        checks.extend(self.admission.iter().map(Admission::judge));
        self.timeline.finish();
        let judge = |check: &AvailabilityCheck| match world.is_complete() {
            true => availability::judge(*check, &self.timeline),
            false => Check::skipped(check.fault().name(), "the run ended before this check"),
        };
        checks.extend(self.scenario.checks.iter().map(judge));
        let wanted = self.scenario.leaders.filter(|_| world.is_complete());
        checks.extend(wanted.map(|wanted| leaders::judge(wanted, &self.timeline)));
        checks
    }

    fn must_restart(&self, server: ProcessId) -> bool {
        // The clients may need the current release for their last calls.
        self.releases.is_outdated(server)
    }

    fn legend(&self, message: &str) -> String {
        self.invariants.legend(message)
    }

    fn measures(&self) -> Measures {
        let mut measures = self.timeline.measures();
        self.groups.iter().for_each(|it| it.history.measure(&self.timeline, &mut measures));
        measures
    }

    fn operations(&self) -> Operations {
        self.groups.iter().map(|it| it.history.operations()).fold(
            Operations::default(),
            |sum, it| Operations {
                ok: sum.ok + it.ok,
                failed: sum.failed + it.failed,
                unknown: sum.unknown + it.unknown,
            },
        )
    }

    fn record_history(&mut self, file: &Path) {
        self.groups[0].record_history(file.extension().is_some_and(|it| it == "edn"));
    }

    fn write_history(&self, out: &mut dyn io::Write) -> io::Result<()> {
        self.groups[0].write_history(out)
    }

    fn caption(_from: ProcessId, to: ProcessId, bytes: &[u8]) -> Caption {
        let bytes: &[u8] = relay::frame_of(bytes);
        picture::caption(to, bytes)
    }

    fn portrait(server: &Server) -> Vec<Part> {
        server.replica().map(picture::portrait).unwrap_or_default()
    }

    fn describe(from: ProcessId, _to: ProcessId, bytes: &[u8]) -> String {
        let bytes: &[u8] = relay::frame_of(bytes);
        match wire::decode(bytes) {
            Ok(frame) => format!("from {from}: {frame:?}"),
            Err(error) => format!("from {from}: {error}"),
        }
    }
}
