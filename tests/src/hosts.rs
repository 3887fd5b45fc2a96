//! Hosts on this machine, whose network can be cut.
//!
//! A host is a network namespace with one address. All hosts are joined by a switch, a bridge in a
//! namespace of its own, so that nothing of this is reached from outside, and nothing outside is
//! reached from a host. A cut drops what would pass between two hosts and tells nobody, like a
//! cable that is pulled out; a process that is killed instead would have its connections ended.
//!
//! Needs root, `ip` (Debian: iproute2) and `nft` (nftables). Hosts are removed when they are
//! dropped, also by a test that fails; those of a test process that was killed are removed by the
//! next one that makes some.

use std::fs::File;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::process::wrapped;

/// What the names of namespaces begin with; the number of the test process follows.
const PREFIX: &str = "kv-test";
/// Where iproute2 keeps namespaces that have a name.
const NAMESPACES: &str = "/run/netns";
/// Takes all cuts away. Only a table that is there can be deleted.
const NO_CUTS: &str = "add table bridge cuts\ndelete table bridge cuts\n";

/// A TCP socket of a host.
#[derive(Clone, Copy, Debug)]
pub struct Socket {
    /// Its own address.
    pub local: SocketAddrV4,
    /// The address of the other side.
    pub remote: SocketAddrV4,
    /// Whether the handshake is complete and neither side has closed.
    pub is_established: bool,
    /// The bytes that the other side has not acknowledged yet.
    pub unacknowledged_bytes: u32,
}

/// Some hosts and the switch between them.
#[derive(Debug)]
pub struct Hosts {
    name: String,
    count: usize,
}

impl Hosts {
    /// Hosts numbered from 0, all of which reach each other.
    pub fn start(count: usize) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        remove_abandoned();
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let hosts = Self { name: format!("{PREFIX}-{}-{number}", std::process::id()), count };
        hosts.make().expect("this test needs root, ip and nft");
        hosts
    }

    fn make(&self) -> Result<(), String> {
        let switch = self.switch();
        run("ip", &["netns", "add", &switch], "")?;
        run("ip", &["-n", &switch, "link", "add", "name", "switch", "type", "bridge"], "")?;
        run("ip", &["-n", &switch, "link", "set", "dev", "switch", "up"], "")?;
        for host in 0..self.count {
            let (name, port) = (self.namespace(host), port(host));
            run("ip", &["netns", "add", &name], "")?;
            let ports = format!(
                "link add name {port} type veth peer name eth0 netns {name}\n\
                 link set dev {port} master switch up\n"
            );
            run("ip", &["-n", &switch, "-batch", "-"], &ports)?;
            let address = format!(
                "link set dev lo up\n\
                 address add {}/24 dev eth0\n\
                 link set dev eth0 up\n",
                self.address(host)
            );
            run("ip", &["-n", &name, "-batch", "-"], &address)?;
        }
        // Whoever cannot cut is to notice before the test has begun.
        self.change_cuts(NO_CUTS)
    }

    /// The address of a host.
    ///
    /// # Panics
    /// If there is no such host.
    pub fn address(&self, host: usize) -> String {
        assert!(host < self.count, "there are {} hosts", self.count);
        format!("10.0.0.{}", host + 1)
    }

    /// The same command, to be run on a host.
    pub fn command(&self, host: usize, command: &Command) -> Command {
        let mut there = Command::new("ip");
        there.args(["netns", "exec", &self.namespace(host)]);
        wrapped(there, command)
    }

    /// Does something on a host: sockets that are made meanwhile are the host's, and so are those
    /// of threads that are started.
    ///
    /// # Panics
    /// If `act` does.
    pub fn on<T: Send>(&self, host: usize, act: impl FnOnce() -> T + Send) -> T {
        let path = Path::new(NAMESPACES).join(self.namespace(host));
        let enter = || {
            let namespace = File::open(path).expect("the host has a namespace");
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                .expect("root may enter it");
        };
        // A thread of its own: the caller stays where it is.
        thread::scope(|scope| {
            let there = scope.spawn(|| {
                enter();
                act()
            });
            there.join().expect("what is done on a host succeeds")
        })
    }

    /// Drops everything between any of `some` and any of `others`, in both directions, until
    /// [`Hosts::heal`].
    ///
    /// # Panics
    /// If it cannot be done.
    pub fn cut(&self, some: &[usize], others: &[usize]) {
        let pairs = some.iter().flat_map(|one| others.iter().map(move |other| (*one, *other)));
        let both_ways = pairs.flat_map(|(one, other)| [(one, other), (other, one)]);
        let rules = both_ways
            .map(|(from, to)| format!("iifname \"{}\" oifname \"{}\" drop\n", port(from), port(to)))
            .collect::<String>();
        self.change_cuts(&filter("cuts", &rules)).expect("the network can be cut");
    }

    /// The TCP sockets of a host, in any state.
    pub fn sockets(&self, host: usize) -> Vec<Socket> {
        let table = self.on(host, || std::fs::read_to_string("/proc/thread-self/net/tcp"));
        let table = table.expect("the kernel lists its sockets");
        table.lines().skip(1).map(|line| parse_socket(line).expect(line)).collect()
    }

    /// Drops for good all packets of the TCP connections that now exist, or are being opened, between any of `some`
    /// and any of `others`. [`Hosts::heal`] does not bring them back, but new connections are not affected.
    pub fn sever(&self, some: &[usize], others: &[usize]) {
        let mut rules = String::new();
        for (near, far) in [(some, others), (others, some)] {
            let far: Vec<_> = far.iter().map(|host| self.address(*host)).collect();
            let sockets = near.iter().flat_map(|host| self.sockets(*host));
            for socket in sockets.filter(|socket| far.contains(&socket.remote.ip().to_string())) {
                let (ip, port) = (socket.local.ip(), socket.local.port());
                let remote_port = socket.remote.port();
                rules += &format!("ip saddr {ip} tcp sport {port} tcp dport {remote_port} drop\n");
            }
        }
        self.change_cuts(&filter("severed", &rules)).expect("connections can be severed");
    }

    /// Lets everything through again.
    ///
    /// # Panics
    /// If it cannot be done.
    pub fn heal(&self) {
        self.change_cuts(NO_CUTS).expect("cuts can be taken away");
    }

    fn change_cuts(&self, rules: &str) -> Result<(), String> {
        run("ip", &["netns", "exec", &self.switch(), "nft", "-f", "-"], rules)
    }

    fn namespace(&self, host: usize) -> String {
        format!("{}-host-{host}", self.name)
    }

    fn switch(&self) -> String {
        format!("{}-switch", self.name)
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for name in (0..self.count).map(|host| self.namespace(host)).chain([self.switch()]) {
            // It may not have been made.
            let _ = run("ip", &["netns", "delete", &name], "");
        }
    }
}

/// The nftables script that adds `rules` to a table of the switch.
fn filter(table: &str, rules: &str) -> String {
    format!(
        "table bridge {table} {{ chain forward {{\n\
         type filter hook forward priority 0; policy accept;\n{rules}}}\n}}\n"
    )
}

/// Parses a line of `/proc/net/tcp`.
fn parse_socket(line: &str) -> Option<Socket> {
    const ESTABLISHED: &str = "01";
    let address = |field: &str| {
        let (ip, port) = field.split_once(':')?;
        let ip = Ipv4Addr::from(u32::from_str_radix(ip, 16).ok()?.to_ne_bytes());
        Some(SocketAddrV4::new(ip, u16::from_str_radix(port, 16).ok()?))
    };
    let mut fields = line.split_whitespace().skip(1);
    let local = address(fields.next()?)?;
    let remote = address(fields.next()?)?;
    let is_established = fields.next()? == ESTABLISHED;
    let (send_queue, _) = fields.next()?.split_once(':')?;
    let unacknowledged_bytes = u32::from_str_radix(send_queue, 16).ok()?;
    Some(Socket { local, remote, is_established, unacknowledged_bytes })
}

/// The switch's end of the cable to a host.
fn port(host: usize) -> String {
    format!("port{host}")
}

/// Removes the namespaces of test processes that are gone.
fn remove_abandoned() {
    let names = std::fs::read_dir(NAMESPACES).into_iter().flatten().flatten();
    for name in names.filter_map(|entry| entry.file_name().into_string().ok()) {
        let process = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').nth(1));
        if process.is_some_and(|process| !Path::new("/proc").join(process).exists()) {
            let _ = run("ip", &["netns", "delete", &name], "");
        }
    }
}

/// Runs a program to its end.
fn run(program: &str, args: &[&str], input: &str) -> Result<(), String> {
    let failed = |what: &dyn std::fmt::Display| format!("{program} {}: {what}", args.join(" "));
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| failed(&error))?;
    // What it does not read it has no use for; its exit code tells.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output().map_err(|error| failed(&error))?;
    if output.status.success() {
        return Ok(());
    }
    Err(failed(&String::from_utf8_lossy(&output.stderr).trim()))
}
