//! Settings: from the command line to a checked configuration, with all mistakes at once.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use kv_core::node::{LeaseConfig, NodeConfig};
use kv_core::raft::Timings;
use kv_gate::Sentinel;
use kv_router::parse_endpoints;
use kv_types::cluster::{Identity, Member};
use kv_types::id::{Address, NodeId};
use kv_types::level::FormatLevel;

use crate::bootstrap::bootstrap_options::BootstrapOptions;
use crate::bootstrap::place::Place;
use crate::config::args::StartArgs;
use crate::error::NodeError;
use crate::observe::traces::Collector;
use crate::runtime::clock::DAY;
use crate::runtime::memory::Memory;
use crate::runtime::spinning;
use crate::security::SecurityArgs;

/// Longest name of a cluster: it travels in every handshake, which is short.
const CLUSTER_NAME_BYTES_MAX: usize = 255;
/// Bytes of a MiB.
pub(crate) const MIB: u64 = 1024 * 1024;

/// Checked settings of one node.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// Valid configuration of the core, if the node is one of those that form a cluster. For other
    /// nodes the configuration comes from the data directory, or from the cluster that they join.
    pub(crate) config: Option<NodeConfig>,
    /// The lasting identity of a node with `--founders`.
    pub(crate) place: Option<Place>,
    /// The options that only apply to a new cluster, as far as they were given.
    pub(crate) bootstrap: BootstrapOptions,
    /// True if the node would form a cluster by itself from an empty directory.
    pub(crate) is_lone_founder: bool,
    /// How long to listen for former peers before forming a cluster.
    pub(crate) bootstrap_wait: Duration,
    /// Heartbeats and elections.
    pub(crate) timings: Timings,
    /// Name of the cluster.
    pub(crate) cluster_name: String,
    /// Members of the cluster to join; empty if the node is not told to join. A node that has
    /// joined also looks there for the others, if it hears of none.
    pub(crate) seeds: Vec<Address>,
    /// Address at which others reach the node.
    pub(crate) address: Address,
    /// The node's data directory.
    pub(crate) data_dir: PathBuf,
    /// Addresses to listen on: those to which the host's name resolves.
    pub(crate) listen: Vec<SocketAddr>,
    /// Addresses for HTTP; empty for none.
    pub(crate) admin: Vec<SocketAddr>,
    /// Addresses for Redis' protocol; empty for none.
    pub(crate) redis: Vec<SocketAddr>,
    /// Sentinel discovery on the Redis port, if it is enabled.
    pub(crate) sentinel: Option<Sentinel>,
    /// Addresses for the data over HTTP; empty for none.
    pub(crate) http: Vec<SocketAddr>,
    /// The names under which that port may be asked.
    pub(crate) http_hosts: Vec<String>,
    /// Addresses for the etcd API; empty for none.
    pub(crate) etcd: Vec<SocketAddr>,
    /// Its address in etcd's member list, if that is known before the port is open.
    pub(crate) etcd_advertise: Option<Address>,
    /// The limits of its requests.
    pub(crate) etcd_limits: kv_etcd::Limits,
    /// Time for which a request at these three ports waits for a leader.
    pub(crate) leader_wait: Duration,
    /// The failure domain of the node.
    pub(crate) zone: Option<String>,
    /// The schedule of backups.
    pub(crate) backups: Option<kv_transfer::Schedule>,
    /// Free space below which the disk counts as full, in bytes.
    pub(crate) disk_reserve_bytes: u64,
    /// Period in which all stored data are read once, to find damage.
    pub(crate) scrub_period: Duration,
    /// The longest time for which the executor [spins](spinning).
    pub(crate) spin: Duration,
    /// The processors that the node may count on.
    pub(crate) processor_count: NonZero<usize>,
    /// Accuracy of the clocks, if leaders read by leases.
    pub(crate) lease: Option<LeaseConfig>,
    /// Time for which old values stay readable.
    pub(crate) retention: Duration,
    /// The longest outage that cluster time skips by itself.
    pub(crate) time_step_max: Duration,
    /// True to raise the cluster as soon as all members can.
    pub(crate) auto_upgrade: bool,
    /// Time from which a request counts as slow.
    pub(crate) slow_after: Duration,
    /// The budget of memory.
    pub(crate) memory: Memory,
    /// TLS and the audit.
    pub(crate) security: SecurityArgs,
    /// Receiver of spans.
    pub(crate) collector: Option<Collector>,
}

impl Settings {
    /// Returns whether other machines can connect to any port.
    pub(crate) fn is_public(&self) -> bool {
        [&self.listen, &self.admin, &self.redis, &self.http, &self.etcd]
            .into_iter()
            .flatten()
            .any(|it| !it.ip().is_loopback())
    }

    /// The file of the audit, if there is one.
    pub(crate) fn audit_file(&self) -> Option<PathBuf> {
        self.security
            .audit
            .clone()
            .or_else(|| self.security.files().map(|_| self.data_dir.join("audit.log")))
    }

    /// The id on the command line.
    pub(crate) fn id(&self) -> NodeId {
        self.config.as_ref().map_or(NodeId::UNKNOWN, |config| config.id)
    }

    /// Configuration of the core for a node that belongs to a cluster by its data directory. The
    /// directory knows the last addresses of the others; the node's own address comes from the
    /// command line, which knows it better.
    pub(crate) fn config_of(&self, identity: &Identity) -> NodeConfig {
        let config: NodeConfig = self.config.clone().unwrap_or_else(|| {
            let me = identity.node;
            let others = known_members(identity).filter(|member| member.id != me);
            let others = others.map(|member| (member.id, member.address.clone()));
            NodeConfig::new(
                me,
                &self.cluster_name,
                others.chain([(me, self.address.clone())]).collect(),
            )
        });
        NodeConfig {
            timings: self.timings,
            lease: self.lease,
            retention: self.retention,
            time_step_max: self.time_step_max,
            auto_upgrade: self.auto_upgrade,
            slow_after: self.slow_after,
            traces: self.collector.is_some(),
            is_lone_founder: self.is_lone_founder,
            ..self.memory.core(config)
        }
    }

    /// Addresses at which members of the cluster may be found: all places where a member is or was
    /// said to be, except this node's own address.
    pub(crate) fn member_addresses(&self, identity: &Identity) -> Vec<Address> {
        let config = self.config_of(identity);
        let founders = identity.cluster.iter().flat_map(|record| &record.members);
        let members = known_members(identity).chain(founders).map(|member| &member.address);
        let typed = self.seeds.iter().chain(config.peers.iter().map(|(_, address)| address));
        let mut addresses: Vec<Address> = vec![];
        for address in typed.chain(members).filter(|address| **address != self.address) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }
}

/// The members that the data directory last heard of.
fn known_members(identity: &Identity) -> impl Iterator<Item = &Member> {
    let record = identity.cluster.as_ref().map(|cluster| &cluster.members);
    identity.map.as_ref().map(|map| &map.members).or(record).into_iter().flatten()
}

impl StartArgs {
    /// Checks everything.
    ///
    /// # Errors
    /// [`NodeError::Config`] with all mistakes. *Nothing was changed.*
    pub(crate) fn check(self) -> Result<Settings, NodeError> {
        let mut mistakes = vec![];
        let peers = self.peers.as_ref().map(|text| parse_peers(text, &mut mistakes));
        let mut config =
            self.id.zip(peers).map(|(id, peers)| self.config(NodeId(id), peers, &mut mistakes));
        let [founders, joins] =
            [("--founders", self.founders.as_ref()), ("--join", self.join.as_ref())].map(
                |(option, text)| {
                    let all = text.into_iter().flat_map(|text| text.split(','));
                    Vec::from_iter(all.filter_map(|it| parse_address(option, it, &mut mistakes)))
                },
            );
        if self.heartbeat_ms * 3 > self.election_ms && config.is_none() {
            mistakes.push("--election-ms must be at least three times --heartbeat-ms".into());
        }
        if self.cluster.is_empty() || self.cluster.len() > CLUSTER_NAME_BYTES_MAX {
            mistakes.push(format!("--cluster must be 1 to {CLUSTER_NAME_BYTES_MAX} bytes long"));
        }
        let allows_remote: bool = self.insecure || self.security.files().is_some();
        let mut unresolved: Option<NodeError> = None;
        let mut resolve = |option: &str, text: &str, mistakes: &mut Vec<String>| {
            resolve(option, text, allows_remote, mistakes).unwrap_or_else(|source| {
                unresolved = Some(NodeError::Listen { address: text.into(), source });
                Vec::new()
            })
        };
        let listen = resolve("--listen", &self.listen, &mut mistakes);
        let name: Option<&String> = self.name.as_ref();
        let listed =
            name.and_then(|name| founders.get(Place::of(name, &founders).founder?.0 as usize - 1));
        let address = self.address(config.as_ref(), listed, &listen, &mut mistakes);
        let place = self.founders.as_ref().and_then(|_| match name {
            Some(name) => Some(Place::of(name, &founders)),
            None => Some(Place::of_address(address.as_ref()?, &founders)),
        });
        if let Some((id, own)) = place.and_then(|it| it.founder).zip(address.as_ref()) {
            let ids = (1..).map(NodeId);
            let peers = ids
                .zip(&founders)
                .map(|(peer, it)| (peer, if peer == id { own } else { it }.clone()));
            config = Some(self.config(id, peers.collect(), &mut mistakes));
        }
        let config: Option<NodeConfig> = config.filter(|_| self.may_bootstrap);
        if (1..founders.len()).any(|at| founders[..at].contains(&founders[at])) {
            mistakes.push("--founders: a node is listed twice".into());
        }
        let [admin, redis, http, etcd] = [
            ("--admin", &self.admin),
            ("--redis", &self.redis),
            ("--http", &self.http),
            ("--etcd", &self.etcd),
        ]
        .map(|(option, text)| {
            text.as_ref().map_or_else(Vec::new, |text| resolve(option, text, &mut mistakes))
        });
        let backups: Option<kv_transfer::Schedule> =
            self.backups.schedule(&self.data_dir, &mut mistakes);
        let sentinel: Option<Sentinel> = self.sentinel(&mut mistakes);
        // A host name stays as it was given, because certificates have it.
        let is_reachable: bool = etcd.iter().all(|it| it.port() != 0 && !it.ip().is_unspecified());
        let etcd_advertise: Option<Address> = match &self.etcd_advertise {
            Some(text) => parse_address("--etcd-advertise", text, &mut mistakes),
            None => self.etcd.clone().filter(|_| is_reachable).map(Address),
        };
        if etcd_advertise
            .as_ref()
            .is_some_and(|it| it.0.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_unspecified()))
        {
            mistakes
                .push("--etcd-advertise: clients cannot connect to a wildcard; name a host".into());
        }
        let (true, Some(address)) = (mistakes.is_empty(), address) else {
            return Err(NodeError::Config { mistakes });
        };
        unresolved.map_or(Ok(()), Err)?;
        let names = self.http.iter().chain([&address.0]).chain(&self.http_host);
        let http_hosts = names
            .map(|name| name.rsplit_once(':').map_or(name.as_str(), |it| it.0).to_owned())
            .collect();
        let mut seeds: Vec<Address> = [founders, joins].concat();
        seeds.retain(|seed| self.may_bootstrap || *seed != address);
        let processor_count: NonZero<usize> = self.processors.map_or_else(
            || std::thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN),
            NonZero::from,
        );
        Ok(Settings {
            timings: self.timings(),
            lease: self.lease(),
            redis,
            sentinel,
            http,
            http_hosts,
            etcd,
            etcd_advertise,
            etcd_limits: kv_etcd::Limits {
                request_bytes: self.etcd_max_request_bytes as usize,
                txn_operations: self.etcd_max_txn_ops as usize,
            },
            leader_wait: Duration::from_secs(self.leader_wait),
            zone: self.zone,
            backups,
            is_lone_founder: config.as_ref().is_some_and(|config| config.peers.len() == 1),
            config,
            cluster_name: self.cluster,
            seeds,
            place,
            bootstrap: self.bootstrap,
            bootstrap_wait: Duration::from_millis(self.bootstrap_wait_ms),
            address,
            data_dir: self.data_dir,
            listen,
            admin,
            disk_reserve_bytes: self.disk_reserve * MIB,
            scrub_period: DAY * self.scrub_days,
            spin: self.spin_us.map_or_else(
                || spinning::usual(self.scheduling, processor_count),
                Duration::from_micros,
            ),
            processor_count,
            retention: Duration::from_secs(self.retention),
            time_step_max: self.time_step_max,
            auto_upgrade: self.auto_upgrade,
            slow_after: Duration::from_millis(self.slow_ms),
            collector: self.otlp,
            security: self.security,
            memory: self.memory.unwrap_or_else(|| Memory::usual(1)),
        })
    }

    fn sentinel(&self, mistakes: &mut Vec<String>) -> Option<Sentinel> {
        let name: &String = self.redis_sentinel.as_ref()?;
        if name.is_empty() || name.contains(char::is_whitespace) {
            mistakes
                .push("--redis-sentinel must be a name without spaces, such as mymaster".into());
        }
        let advertised: Option<(String, u16)> = self.redis_advertise.as_ref().and_then(|text| {
            let Address(address) = parse_address("--redis-advertise", text, mistakes)?;
            let (host, port) = address.rsplit_once(':')?;
            // Sentinel reports an IPv6 address without brackets.
            let (host, port): (&str, u16) = (host.trim_matches(['[', ']']), port.parse().ok()?);
            if port == 0 || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
                mistakes.push(format!(
                    "--redis-advertise: clients cannot connect to {text}; name a host and a port"
                ));
            }
            Some((host.to_owned(), port))
        });
        Some(Sentinel::new(name.clone(), advertised))
    }

    fn timings(&self) -> Timings {
        Timings {
            heartbeat: Duration::from_millis(self.heartbeat_ms),
            election_min: Duration::from_millis(self.election_ms),
            election_max: Duration::from_millis(2 * self.election_ms),
        }
    }

    fn lease(&self) -> Option<LeaseConfig> {
        self.leader_lease.then_some(LeaseConfig { drift_max_ppm: self.clock_drift_max_ppm })
    }

    /// Address at which others reach the node: from `--peers`, `--advertise` or `--founders`, else
    /// the address to listen on.
    fn address(
        &self,
        config: Option<&NodeConfig>,
        listed: Option<&Address>,
        listen: &[SocketAddr],
        mistakes: &mut Vec<String>,
    ) -> Option<Address> {
        let text = &self.listen;
        if listen.iter().any(|address| address.port() == 0) {
            mistakes.push(format!(
                "--listen: {text} needs a fixed port so that others can reach the node"
            ));
        }
        if let Some(config) = config {
            let own = config.peers.iter().find(|(peer, _)| *peer == config.id);
            return own.map(|(_, address)| address.clone());
        }
        if let Some(address) = &self.advertise {
            // Kubernetes gives a pod's IPv6 address without brackets, which no template can add at run time.
            let bare = address.parse().ok().zip(listen.first());
            let bare: Option<String> =
                bare.map(|(ip, own)| SocketAddr::new(ip, own.port()).to_string());
            return parse_address("--advertise", bare.as_ref().unwrap_or(address), mistakes);
        } else if listed.is_some() {
            return listed.cloned();
        }
        if listen.iter().any(|address| address.ip().is_unspecified()) {
            mistakes.push(format!(
                "--listen: {text} is a wildcard address; set --advertise to an address that others can reach"
            ));
        }
        Some(Address(text.clone()))
    }

    /// The configuration of a node that forms a cluster.
    fn config(
        &self,
        id: NodeId,
        peers: Vec<(NodeId, Address)>,
        mistakes: &mut Vec<String>,
    ) -> NodeConfig {
        let mut config = NodeConfig::new(id, &self.cluster, peers);
        config.shard_count = self.shards;
        config.replica_count = self.replicas;
        config.first_level = FormatLevel(self.level);
        config.timings = self.timings();
        config.lease = self.lease();
        config.retention = Duration::from_secs(self.retention);
        // A list that does not parse would be reported a second time, as missing peers.
        if mistakes.is_empty()
            && let Err(errors) = config.validate()
        {
            mistakes.extend(errors.0.iter().map(ToString::to_string));
        }
        config
    }
}

fn parse_peers(text: &str, mistakes: &mut Vec<String>) -> Vec<(NodeId, Address)> {
    let mut peers = vec![];
    for item in text.split(',') {
        match parse_peer(item) {
            Ok(peer) => peers.push(peer),
            Err(why) => mistakes.push(format!("--peers: {item:?} is not ID=HOST:PORT{why}")),
        }
    }
    peers
}

fn parse_peer(item: &str) -> Result<(NodeId, Address), String> {
    let (id, address) = item.trim().split_once('=').ok_or("")?;
    let address = host_and_port(address).map_err(|why| format!(": {why}"))?;
    Ok((NodeId(id.parse().map_err(|_| ": the id must be a number")?), address))
}

fn parse_address(option: &str, text: &str, mistakes: &mut Vec<String>) -> Option<Address> {
    match host_and_port(text) {
        Ok(address) => Some(address),
        Err(why) => {
            mistakes.push(format!("{option}: {why}"));
            None
        }
    }
}

fn host_and_port(text: &str) -> Result<Address, String> {
    let list = parse_endpoints(text).map_err(|error| error.to_string())?;
    match <[String; 1]>::try_from(list) {
        Ok([address]) => Ok(Address(address)),
        Err(_) => Err(format!("{text:?} is not one HOST:PORT")),
    }
}

/// The addresses to listen on. A failed lookup is no mistake of the configuration, because DNS may be down.
fn resolve(
    option: &str,
    text: &str,
    insecure: bool,
    mistakes: &mut Vec<String>,
) -> io::Result<Vec<SocketAddr>> {
    let any_port: Option<u16> = text.strip_prefix(':').and_then(|port| port.parse().ok());
    // The first takes IPv4 too. The second is for a machine without IPv6.
    let any = any_port.map(|port| {
        vec![(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()]
    });
    let addresses: Vec<SocketAddr> = match any
        .map_or_else(|| text.to_socket_addrs().map(Vec::from_iter), Ok)
    {
        Ok(addresses) => addresses,
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            mistakes.push(format!("{option}: {text:?} is not HOST:PORT of this machine ({error})"));
            Vec::new()
        }
        Err(error) => return Err(error),
    };
    if !insecure && addresses.iter().any(|address| !address.ip().is_loopback()) {
        mistakes.push(format!(
            "{option}: {text} can be reached from other machines, and connections are neither encrypted nor \
             authenticated; add --tls (see 'kv-node tls init'), listen on 127.0.0.1, or accept the risk \
             with --insecure"
        ));
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use kv_types::id::Incarnation;

    use super::*;

    fn args() -> StartArgs {
        StartArgs {
            id: Some(1),
            peers: Some("1=127.0.0.1:7101,2=127.0.0.1:7102,3=127.0.0.1:7103".into()),
            ..StartArgs::with_defaults("unused".into(), "127.0.0.1:7101".into())
        }
    }

    #[track_caller]
    fn check(args: StartArgs, expected: &[&str]) {
        let mistakes = match args.check() {
            Ok(_) => vec![],
            Err(NodeError::Config { mistakes }) => mistakes,
            Err(other) => panic!("{other}"),
        };
        assert_eq!(mistakes.len(), expected.len(), "{mistakes:?}");
        for (mistake, part) in mistakes.iter().zip(expected) {
            assert!(mistake.contains(part), "{mistake:?} does not say {part:?}");
        }
    }

    #[test]
    fn good_settings_pass() {
        check(args(), &[]);
        check(StartArgs { listen: "localhost:7101".into(), ..args() }, &[]);
        check(StartArgs { listen: "0.0.0.0:7101".into(), insecure: true, ..args() }, &[]);
    }

    #[test]
    fn addresses_beyond_this_machine_need_the_option() {
        check(StartArgs { listen: "0.0.0.0:7101".into(), ..args() }, &["--insecure"]);
        check(StartArgs { listen: "[::]:7101".into(), ..args() }, &["--insecure"]);
        check(StartArgs { admin: Some("192.0.2.1:80".into()), ..args() }, &["--admin"]);
        check(StartArgs { redis: Some("0.0.0.0:6379".into()), ..args() }, &["--redis"]);
        check(StartArgs { http: Some("[::]:80".into()), ..args() }, &["--http"]);
        check(StartArgs { etcd: Some("0.0.0.0:2379".into()), ..args() }, &["--etcd"]);
    }

    #[test]
    fn a_pod_listens_on_both_families_and_advertises_its_bare_address() {
        for (ip, expected) in [("fd00::7", "[fd00::7]:7101"), ("10.0.0.7", "10.0.0.7:7101")] {
            let base = StartArgs::with_defaults("unused".into(), ":7101".into());
            let settings =
                StartArgs { advertise: Some(ip.into()), insecure: true, ..base }.check().unwrap();
            assert_eq!(settings.address.0, expected);
            assert_eq!(
                settings.listen,
                ["[::]:7101", "0.0.0.0:7101"].map(|it| it.parse().unwrap())
            );
        }
        check(StartArgs { redis: Some(":6379".into()), ..args() }, &["--insecure"]);
    }

    #[test]
    fn a_bootstrap_node_follows_its_limit_on_steps_of_time() {
        let settings = StartArgs { time_step_max: Duration::ZERO, ..args() }.check().unwrap();
        let identity = Identity {
            cluster_name: "kv".into(),
            node: NodeId(1),
            incarnation: Incarnation(1),
            cluster: None,
            map: None,
            life: 0,
            repair: None,
            lock: FormatLevel::default(),
        };
        assert_eq!(settings.config_of(&identity).time_step_max, Duration::ZERO);
    }

    #[test]
    fn sentinel_needs_a_name_and_a_reachable_address() {
        let with = |name: &str, address: &str| StartArgs {
            redis_sentinel: Some(name.into()),
            redis_advertise: Some(address.into()),
            ..args()
        };
        check(with("", "kv.example:6379"), &["--redis-sentinel"]);
        for address in ["kv.example", "kv.example:0", "kv.example:65536", "0.0.0.0:6379"] {
            check(with("kv", address), &["--redis-advertise"]);
        }
        let expected = Sentinel::new("kv".into(), Some(("::1".into(), 6379)));
        assert_eq!(with("kv", "[::1]:6379").check().unwrap().sentinel, Some(expected));
    }

    #[test]
    fn all_mistakes_are_listed_at_once() {
        let peers = "1=127.0.0.1:7101,two=127.0.0.1:7102,3=127.0.0.1,4=:1,,5=a:0".to_owned();
        let parts = ["\"two=", "\"3=", "\"4=", "\"\"", "\"5=", "--cluster", "--listen", "--admin"];
        let args = StartArgs {
            peers: Some(peers),
            cluster: String::new(),
            listen: "127.0.0.1".into(),
            admin: Some("0.0.0.0:1".into()),
            ..args()
        };
        check(args, &parts);
    }

    #[test]
    fn who_joins_must_be_reachable() {
        let joining = || StartArgs {
            id: None,
            peers: None,
            join: Some("127.0.0.1:7101,localhost:7102".into()),
            insecure: true,
            ..args()
        };
        check(joining(), &[]);
        check(StartArgs { join: None, ..joining() }, &[]);
        let everywhere = || StartArgs { listen: "0.0.0.0:7104".into(), ..joining() };
        check(everywhere(), &["--advertise"]);
        check(StartArgs { advertise: Some("db4:7104".into()), ..everywhere() }, &[]);
        check(StartArgs { advertise: Some("db4".into()), ..everywhere() }, &["\"db4\""]);
        check(StartArgs { join: Some("a:1,b".into()), ..joining() }, &["--join: \"b\""]);
        check(StartArgs { join: Some("http://a:1/, [::1]:2".into()), ..joining() }, &[]);
        check(StartArgs { join: Some("https://a:1,::1:2".into()), ..joining() }, &["TLS", "[::1]"]);
    }

    #[test]
    fn the_core_has_its_say() {
        check(
            StartArgs { id: Some(9), shards: 3, ..args() },
            &["must include this node", "power of two"],
        );
        check(
            StartArgs { leader_lease: true, clock_drift_max_ppm: 600_000, ..args() },
            &["parts per million"],
        );
    }

    #[test]
    fn leases_and_retention_hold_for_founders_and_for_who_joined() {
        let identity = Identity {
            cluster_name: "kv".into(),
            node: NodeId(1),
            incarnation: Incarnation(1),
            cluster: None,
            map: None,
            life: 0,
            repair: None,
            lock: Default::default(),
        };
        let lease = Some(LeaseConfig { drift_max_ppm: 7 });
        for lease in [None, lease] {
            for args in [args(), StartArgs { id: None, peers: None, ..args() }] {
                let retention = Duration::from_secs(7);
                let args = StartArgs {
                    leader_lease: lease.is_some(),
                    clock_drift_max_ppm: 7,
                    retention: retention.as_secs(),
                    ..args
                };
                let settings = args.check().unwrap();
                let config = settings.config_of(&identity);
                assert_eq!((config.lease, config.retention), (lease, retention), "{settings:?}");
            }
        }
    }
}
