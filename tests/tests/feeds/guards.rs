//! Fencing tokens on every kind of write.

use kv_client::values::ErrorKind;
use kv_client::{Expect, Timestamp};
use kv_tests::cluster::Cluster;
use kv_tests::run::Printed;

use super::{start, wait_for};

/// Commands with their input. Each one changes the data that the earlier ones leave.
const WRITES: [(&str, &str); 22] = [
    ("put a 1 GUARD", ""),
    ("put b 1 --ttl 1h --nx GUARD", ""),
    ("cas a 1 2 GUARD", ""),
    ("expire a 1h GUARD", ""),
    ("persist a GUARD", ""),
    ("counter add a GUARD", ""),
    ("string store c or a b GUARD", ""),
    ("hash set h field 1 GUARD", ""),
    ("list push-back l x GUARD", ""),
    ("sets add s x GUARD", ""),
    ("sorted-set add z x 1 GUARD", ""),
    ("batch GUARD", "put p/1 1\nput p/2 1\n"),
    ("batch GUARD", "if-absent d\nput d 1\n"),
    ("txn --file - GUARD", "put e 1\n"),
    ("txn --file -", "put f 1\nput g 1 GUARD\n"),
    ("--stop-on-error", "begin GUARD\nput i 1\ncommit\n"),
    ("--stop-on-error", "begin\ndelete i GUARD\ncommit\n"),
    ("GUARD", "get a\nput j 1\n"),
    ("import - --format jsonl GUARD", "{\"key\":\"k\",\"value\":\"1\"}\n"),
    ("sql GUARD", "DELETE FROM keys WHERE key = 'k';\n"),
    ("delete a b GUARD", ""),
    ("delete --prefix p/ --yes GUARD", ""),
];

#[test]
fn every_write_needs_the_current_token() {
    let cluster = Cluster::start(1);
    let holder = start(&cluster, "holder", "lock job --ttl 1h", &[]);
    wait_for(&holder, "\n");
    let token: u64 = holder.log().trim().parse().unwrap();
    let run = |line: &str, input: &str, token: u64, code: i32| {
        let [line, input] =
            [line, input].map(|text| text.replace("GUARD", &format!("--guard job:{token}")));
        cluster.kv(&line).input(input).exits(code)
    };
    let data = || Printed::from(&cluster.kv("export").output()).stdout;
    for (line, input) in WRITES {
        let before = data();
        run(line, input, token - 1, 1).says("does not hold the lock 'job'");
        assert_eq!(data(), before, "{line}");
        run(line, input, token, 0);
        assert_ne!(data(), before, "{line}");
    }

    cluster.kv("keyspace create loose --eventual").succeeds();
    for line in [
        "--keyspace loose put a 1 GUARD",
        "keyspace drop loose GUARD",
        "feed on GUARD",
        "restore x GUARD",
    ] {
        run(line, "", token, 2).says("cannot guard");
    }

    let client = cluster.client();
    let [stale, current] = [token - 1, token]
        .map(|token| client.with_guard(client.qualified("job"), Timestamp(token)));
    let version: Timestamp = current.put("m", "1").unwrap();
    let unmet = current.cas("m", Expect::Absent, "2").unwrap();
    assert_eq!((unmet.applied, unmet.version), (false, Some(version)));
    assert_eq!(stale.delete("m").unwrap_err().kind(), Some(ErrorKind::NotHolder));
    assert_eq!([(); 2].map(|()| current.delete("m").unwrap()), [true, false]);
}
