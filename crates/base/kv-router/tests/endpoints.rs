//! The parsing of endpoint lists.

use kv_router::parse_endpoints;

#[track_caller]
fn check(list: &str, expected: &[&str]) {
    assert_eq!(parse_endpoints(list).unwrap(), expected, "{list:?}");
}

#[test]
fn lists_are_taken_as_people_write_them() {
    check("a:1", &["a:1"]);
    check("a:1,b:2", &["a:1", "b:2"]);
    check("a:1, b:2", &["a:1", "b:2"]);
    check(" a:1 ,\tb:2\r\n", &["a:1", "b:2"]);
    check("a:1 b:2", &["a:1", "b:2"]);
    check(",a:1,,b:2,", &["a:1", "b:2"]);
    check("http://a:1/,HTTP://b:2", &["a:1", "b:2"]);
    check("[::1]:7101,http://[fe80::1%2]:2/", &["[::1]:7101", "[fe80::1%2]:2"]);
    check("node-1.kv_store.svc:7101", &["node-1.kv_store.svc:7101"]);
    check("", &[]);
}

#[track_caller]
fn check_wrong(text: &str, expected: &str) {
    let error = parse_endpoints(text).unwrap_err().to_string();
    assert!(error.contains(expected), "{text:?}: {error}");
}

#[test]
fn what_cannot_be_reached_is_refused_with_what_to_write() {
    check_wrong("localhost", "as in localhost:7101");
    check_wrong("a:1,localhost", "\"localhost\" is not HOST:PORT");
    check_wrong("[::1]", "as in [::1]:7101");
    check_wrong("::1", "as in [::1]:7101");
    check_wrong("::1:7101", "in brackets");
    check_wrong("fe80::zz:7101", "in brackets");
    check_wrong("a:1:b:2", "separate addresses with commas");
    check_wrong("[a]:1", "not an IPv6 address");
    check_wrong("https://a:1", "TLS is configured separately");
    check_wrong("redis://a:1", "remove redis://");
    check_wrong(":7101", "the host is missing");
    check_wrong("http://", "the host is missing");
    check_wrong("a:1;b:2", "separate addresses with commas");
    check_wrong("a;b:2", "cannot contain ';'");
    check_wrong("me:secret@a:1", "\"***@a:1\" is not HOST:PORT: remove the user and password");
    check_wrong("\"a:1\"", "cannot contain '\"'");
    check_wrong("a:1/status", "\"1/status\"");
    for port in ["", "0", "65536", "b", "+1", "-1"] {
        check_wrong(&format!("a:{port}"), "from 1 to 65535");
    }
}
