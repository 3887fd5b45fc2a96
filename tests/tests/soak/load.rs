//! The load besides `kv verify`, whose few small keys would never fill a memtable.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use kv_client::blocking::Client;
use kv_client::{Value, WriteBatch};
use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_types::rng::Rng;

pub(super) const KEYSPACES: [&str; 3] = ["default", "app", "etcd"];
pub(super) const SHORT_TTL: Duration = Duration::from_secs(5);
const KEY_COUNT: u64 = 20_000;
const BATCH_KEYS: usize = 8;
const VALUE_WORDS: usize = 256;
const PAUSE: Duration = Duration::from_millis(50);

/// Each round opens new connections to one node, so that a leak per connection, watch, lease or lock adds up.
/// Requests fail during faults, so it only records which kinds have ever succeeded.
const FRONTEND_ROUNDS: &str = r#"
    password=$(<"$KV_SECRET_FILE")
    export REDISCLI_AUTH=$password ETCDCTL_USER=$KV_USER:$password
    curl() { command curl --silent --fail --max-time 5 --cacert certs/ca.crt --user "$KV_USER:$password" "$@"; }
    redis() { timeout 5 redis-cli -e --user "$KV_USER" --tls --cacert certs/ca.crt -h "$ip" -p "$redis" "$@"; }
    etcd() { "$ETCDCTL" --cacert certs/ca.crt --endpoints "https://$ip:$etcd" "$@"; }
    try() { if "${@:2}" >/dev/null; then touch "succeeded-$1"; fi; }
    watch() { [[ $(curl --no-buffer --max-time 1.5 "https://$ip:$http/v1/watch?keyspace=app&prefix=user/") ]]; }
    compact() { etcd compact "$(etcd get none -w fields | sed -n 's/"Revision" : //p')"; }
    nodes=($NODES)
    for ((round = 0; ; round++)); do
        [[ ! -e stop ]] || exit 0
        IFS=: read -r ip redis http etcd <<<"${nodes[round % ${#nodes[@]}]}"
        try http curl -X PUT -d "{\"age\": $round}" "https://$ip:$http/v1/keys/user/$((round % 100))?keyspace=app"
        try ttl redis set "session/$round" x ex "$TTL"
        try script redis eval "redis.call('lpush', KEYS[1], ARGV[1]) redis.call('ltrim', KEYS[1], 0, 99)" \
            1 jobs "$round"
        try hash redis hset visits "$((round % 100))" "$round"
        try etcd etcd put "config/$((round % 100))" "$round"
        try sql kv sql --keyspace app "SELECT count(*) FROM keys"
        try lock kv lock job --wait 5s -- true
        ((round % 100 > 0)) || try compaction compact
        try watch watch
    done
"#;
const FRONTEND_KINDS: [&str; 9] =
    ["http", "ttl", "script", "hash", "etcd", "sql", "lock", "compaction", "watch"];

pub(super) fn prepare(cluster: &Cluster) {
    cluster.kv("keyspace create app").succeeds();
    cluster.kv("feed on --keyspace app --retention 10m").succeeds();
    cluster.kv("index create age --keyspace app --prefix user/ --path $.age:integer").succeeds();
}

pub(super) struct FrontendLoad(Process);

pub(super) fn start_on_frontends(cluster: &Cluster) -> FrontendLoad {
    let describe = |at: usize| {
        let ports = cluster.ports(at);
        format!("{}:{}:{}:{}", cluster.ip(at), ports.redis, ports.http, ports.etcd)
    };
    let nodes: Vec<String> = (0..cluster.size()).map(describe).collect();
    let script = cluster
        .shell(FRONTEND_ROUNDS)
        .env("NODES", nodes.join(" "))
        .env("TTL", SHORT_TTL.as_secs().to_string())
        .env("ETCDCTL", kv_tests::server("etcd", "etcdctl"));
    FrontendLoad(Process::start(script.into_command(), &cluster.path("frontends.log")))
}

impl FrontendLoad {
    pub(super) fn finish(mut self, cluster: &Cluster) {
        fs::write(cluster.path("stop"), "").unwrap();
        assert!(self.0.wait().success());
        for kind in FRONTEND_KINDS {
            assert!(
                cluster.path(&format!("succeeded-{kind}")).exists(),
                "no {kind} request succeeded"
            );
        }
    }
}

/// For each key, the writes that it may hold: the last acknowledged one, and all whose outcome is unknown.
#[derive(Default)]
pub(super) struct Ledger {
    acknowledged: BTreeMap<u64, u64>,
    unknown: BTreeMap<u64, Vec<u64>>,
}

impl Ledger {
    /// Overwrites random keys with incompressible values, in batches that span shards.
    pub(super) fn write_until(client: &Client, is_over: &AtomicBool) -> Self {
        let (mut ledger, mut rng) = (Self::default(), Rng::fork(1, "soak keys"));
        let mut write = 0;
        while !is_over.load(Ordering::Relaxed) {
            write += 1;
            let keys: [u64; BATCH_KEYS] = std::array::from_fn(|_| rng.below(KEY_COUNT));
            let mut batch = WriteBatch::new();
            for key in keys {
                batch.put(name(key), value(key, write));
            }
            match client.write_batch(batch) {
                Ok(_) => ledger.acknowledged.extend(keys.map(|key| (key, write))),
                Err(error) if error.is_outcome_unknown() => {
                    keys.iter().for_each(|key| ledger.unknown.entry(*key).or_default().push(write));
                }
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
            thread::sleep(PAUSE);
        }
        println!(
            "{write} batches; {} keys had a write with an unknown outcome",
            ledger.unknown.len()
        );
        ledger
    }

    pub(super) fn check(&self, client: &Client) {
        assert!(!self.acknowledged.is_empty(), "no write was acknowledged");
        for (key, last) in &self.acknowledged {
            let found = client.get(name(*key)).unwrap().map(|found| found.value);
            let mut allowed = [last].into_iter().chain(self.unknown.get(key).into_iter().flatten());
            let is_allowed = allowed.any(|write| found == Some(Value::string(value(*key, *write))));
            assert!(is_allowed, "{} lost write {last}", name(*key));
        }
    }
}

fn name(key: u64) -> String {
    format!("ledger/{key}")
}

fn value(key: u64, write: u64) -> Vec<u8> {
    let mut rng = Rng::fork(write * KEY_COUNT + key, "soak value");
    (0..VALUE_WORDS).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
}
