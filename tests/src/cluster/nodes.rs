//! Starting, stopping and moving the nodes of a cluster.

use std::process::Command;

use super::{Cluster, Ports};
use crate::process::{Process, wrapped};
use crate::{build, ports};

impl Cluster {
    /// The command that starts a node: as a bootstrap node, or with `--join` if it was added later.
    pub fn command(&self, at: usize) -> Command {
        if at >= self.settings.node_count {
            return self.joining_command(at);
        }
        self.bootstrap_command(at, 0..self.settings.node_count)
    }

    fn bootstrap_command(&self, at: usize, peers: impl IntoIterator<Item = usize>) -> Command {
        let peer = |peer: usize| format!("{}={}", peer + 1, self.address(peer));
        let peers: Vec<_> = peers.into_iter().map(peer).collect();
        let mut command = self.waiting_command(at);
        command.args(["--id", &(at + 1).to_string(), "--peers", &peers.join(",")]);
        command
    }

    /// The command that starts a node with `--join`.
    pub fn joining_command(&self, at: usize) -> Command {
        // The first nodes may all have been removed.
        let seeds: Vec<_> =
            (0..self.settings.node_count.max(at)).map(|seed| self.address(seed)).collect();
        let mut command = self.waiting_command(at);
        command.args(["--join", &seeds.join(",")]);
        command
    }

    /// The command that starts a node without peers: it uses its data directory, or waits to be added.
    pub fn waiting_command(&self, at: usize) -> Command {
        let mut command = build::kv_node();
        command.args(["start", "--listen", &self.listen_address(at), "--data-dir"]);
        command.arg(self.data_dir(at));
        if !self.settings.options.iter().any(|option| option == "--disk-reserve") {
            // A test writes little, and may run where not much is free.
            command.args(["--disk-reserve", "64"]);
        }
        if self.settings.has_frontends {
            let Ports { redis, http, etcd, admin, .. } = self.ports[at];
            for (option, port) in
                [("--redis", redis), ("--http", http), ("--etcd", etcd), ("--admin", admin)]
            {
                command.args([option, &format!("{}:{port}", self.ip(at))]);
            }
        }
        if self.settings.has_tls {
            command.arg("--tls").arg(self.path("certs/node"));
        } else if self.hosts.is_some() {
            // Nobody else can reach these hosts.
            command.arg("--insecure");
        }
        command.args(&self.settings.options);
        command
    }

    /// Starts a node that is not running with its own [command](Self::command).
    pub fn restart(&mut self, at: usize) {
        self.start_with(at, self.command(at));
    }

    /// Starts a node that is not running with another `--disk-reserve`.
    pub fn restart_with_reserve(&mut self, at: usize, reserve_mib: u32) {
        let usual: Command = self.command(at);
        let reserve: String = reserve_mib.to_string();
        let mut arguments: Vec<&std::ffi::OsStr> = usual.get_args().collect();
        let option =
            arguments.iter().position(|it| *it == "--disk-reserve").expect("every node has one");
        arguments[option + 1] = reserve.as_ref();
        let mut command = build::kv_node();
        command.args(arguments);
        self.start_with(at, command);
    }

    /// Starts a node that is not running with another command, in the node's namespaces if it has any.
    pub fn start_with(&mut self, at: usize, mut command: Command) {
        assert!(self.processes[at].is_none(), "the node is not running");
        if let Some(disks) = &self.disks {
            command = disks.command(&command);
        }
        if let Some(hosts) = &self.hosts {
            command = hosts.command(at, &command);
        }
        let log = self.path(&format!("node-{}.log", at + 1));
        self.processes[at] = Some(Process::start(command, &log));
    }

    /// Restarts the only bootstrap node so that others may join.
    pub fn allow_growth(&mut self) {
        self.stop(0);
        self.settings.options.push("--bootstrap=false".into());
        self.restart(0);
    }

    /// Starts a new node and returns its index. It joins by itself, or else waits for `kv cluster add-node`.
    pub fn start_another(&mut self, joins: bool) -> usize {
        let at = self.size();
        self.ports.push(Ports::reserve());
        self.processes.push(None);
        let command = if joins { self.joining_command(at) } else { self.waiting_command(at) };
        self.start_with(at, command);
        at
    }

    /// Starts a node that is not running at a new address. It is told of the node `seed`, and of no other.
    pub fn restart_elsewhere(&mut self, at: usize, seed: usize) {
        self.move_elsewhere(at);
        self.start_with(at, self.bootstrap_command(at, [at, seed]));
    }

    /// Gives a node that is not running a new address for its next start.
    pub fn move_elsewhere(&mut self, at: usize) {
        assert!(self.processes[at].is_none(), "the node is not running");
        self.ports[at].native = ports::free(1)[0];
    }

    /// Gives each of two nodes that are not running the address of the other.
    pub fn exchange_addresses(&mut self, one: usize, other: usize) {
        let are_down = self.processes[one].is_none() && self.processes[other].is_none();
        assert!(are_down, "the nodes are not running");
        self.ports.swap(one, other);
    }

    /// Restarts a waiting node under strace, which delays each of its syncs.
    pub fn slow_down_waiting(&mut self, at: usize, delay_ms: u32) {
        self.kill(at);
        let mut strace = Command::new("strace");
        strace.args(["-D", "-f", "-qq", "-o", "/dev/null", "-e", "trace=fdatasync", "-e"]);
        strace.arg(format!("inject=fdatasync:delay_enter={delay_ms}ms"));
        self.start_with(at, wrapped(strace, &self.waiting_command(at)));
    }

    /// The process of a running node.
    pub fn node(&mut self, at: usize) -> &mut Process {
        self.processes[at].as_mut().expect("the node is running")
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, at: usize) {
        self.processes[at].take().expect("the node is running").kill();
    }

    /// Kills a node and deletes its data directory.
    pub fn wipe(&mut self, at: usize) {
        self.kill(at);
        std::fs::remove_dir_all(self.data_dir(at)).expect("the data directory can be deleted");
    }

    /// Stops a node with SIGTERM. It must exit with code 0.
    pub fn stop(&mut self, at: usize) {
        let mut node = self.processes[at].take().expect("the node is running");
        assert!(node.signal("TERM").success(), "the node shuts down cleanly");
    }
}
