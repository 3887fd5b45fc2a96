//! The ways in which a test talks to its cluster.

use std::process::Command;
use std::time::Duration;

use kv_client::access::{Options, Tls, TlsFiles};
use kv_client::blocking::Client;
use kv_core::node::{ShardStatus, Status};
use kv_core::raft::Role;
use kv_types::op::Value;
use kv_types::wire::Hello;

use super::Cluster;
use crate::raw::Raw;
use crate::redis::Connection;
use crate::run::Run;
use crate::{build, wait};

/// How long one call may take: several elections on a busy machine.
const DEADLINE: Duration = Duration::from_secs(30);
/// How long a status request may take. Callers poll, and a node that is down is an answer too.
const STATUS_DEADLINE: Duration = Duration::from_millis(500);

impl Cluster {
    /// The cluster's shared client.
    pub fn client(&self) -> Client {
        self.client.clone().expect("it is connected from the start")
    }

    /// Replaces the shared client.
    pub fn connect_with(&mut self, options: Options) {
        self.client = Some(self.client_with(options));
    }

    /// A client with connections of its own.
    pub fn client_with(&self, options: Options) -> Client {
        let addresses = self.addresses();
        let connect = || Client::connect_with(addresses, options).expect("a client starts");
        let client = match &self.hosts {
            Some(hosts) => hosts.on(self.client_host(), connect),
            None => connect(),
        };
        client.with_deadline(DEADLINE)
    }

    pub(super) fn default_client_options(&self) -> Options {
        let mut options = Options::default();
        if self.settings.has_tls {
            let files = TlsFiles::in_directory(&self.path("certs/node"));
            options.tls = Some(Tls::new(files).expect("the certificates can be read"));
        }
        options
    }

    /// A connection to the Redis API of a node on loopback.
    pub fn redis(&self, at: usize) -> Connection {
        Connection::to(self.ports[at].redis)
    }

    /// A connection to the native port of a node on loopback, which has accepted `hello`.
    pub fn welcomed(&self, at: usize, hello: Hello) -> Raw {
        Raw::welcomed(&self.address(at), hello)
    }

    /// `kv` with the whitespace-separated arguments of `line`, for all nodes and in the cluster's directory.
    pub fn kv(&self, line: &str) -> Run {
        self.as_client(build::kv()).line(line)
    }

    /// The same, but `kv` is told only of the nodes in `endpoints`.
    pub fn kv_via(&self, endpoints: &[usize], line: &str) -> Run {
        let addresses: Vec<_> = endpoints.iter().map(|at| self.address(*at)).collect();
        self.kv(line).env("KV_ENDPOINTS", addresses.join(","))
    }

    /// A Bash script that stops at its first error, in which `kv` is set up like [`Self::kv`].
    pub fn shell(&self, script: &str) -> Run {
        self.as_client(build::shell(script)).env("XDG_CONFIG_HOME", self.path(""))
    }

    fn as_client(&self, mut command: Command) -> Run {
        command.env("KV_ENDPOINTS", self.endpoints()).envs(&self.kv_env).current_dir(self.path(""));
        match &self.hosts {
            Some(hosts) => Run::new(hosts.command(self.client_host(), &command)),
            None => Run::new(command),
        }
    }

    /// Asserts the values of keys; `None` for a key that does not exist.
    #[track_caller]
    pub fn check_values(&self, expected: &[(&str, Option<&str>)]) {
        for (key, value) in expected {
            let found = self.client().get(key.to_string()).expect("the get succeeds");
            let found = found.map(|found| found.value);
            assert_eq!(found, value.map(|value| Value::string(value.to_owned())), "{key}");
        }
    }

    /// The status of a node, or `None` if it does not respond.
    pub fn status(&self, at: usize) -> Option<Status> {
        self.client().with_deadline(STATUS_DEADLINE).status(&self.address(at)).ok()
    }

    /// The number of Raft groups that a node leads, including the meta group, or `None` if it does not respond.
    pub fn led_count(&self, at: usize) -> Option<usize> {
        let shards = self.status(at)?.shards;
        Some(shards.iter().filter(|shard| shard.role == Role::Leader).count())
    }

    /// Waits until every node responds, every shard has a leader that all its replicas follow, and all of them have
    /// reached the format version that the cluster was built for.
    #[track_caller]
    pub fn wait_until_ready(&self) {
        wait::until("a leader of every shard that all follow", || {
            let statuses: Option<Vec<_>> = (0..self.size()).map(|at| self.status(at)).collect();
            statuses.filter(|statuses| all_follow_leaders(statuses))
        });
    }

    /// Waits until the cluster has `member_count` members and no shard is moving.
    #[track_caller]
    pub fn wait_until_settled(&self, member_count: usize) {
        wait::until(&format!("{member_count} members and the end of all moves"), || {
            let map = self.client().map().ok()?.map;
            (map.members.len() == member_count && !map.is_moving()).then_some(())
        });
    }
}

fn all_follow_leaders(statuses: &[Status]) -> bool {
    let follows_leader = |replica: &ShardStatus| {
        let leader = statuses.iter().find(|status| Some(status.node) == replica.leader);
        let mut shards = leader.into_iter().flat_map(|status| &status.shards);
        shards.any(|shard| shard.shard == replica.shard && shard.role == Role::Leader)
    };
    statuses.iter().all(|status| {
        let is_member = status.cluster.is_some() && !status.shards.is_empty();
        is_member && status.shards.iter().all(follows_leader)
    })
}
