//! Random picks are uniform and independent, however their commands are batched.

use kv_gate::Reply;
use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, words};

/// A name for each number. Nearly all share a prefix, so that picking by a random name would be biased.
fn name(number: usize) -> String {
    format!("{}:{number:05}", if number == 0 { "a" } else { "zzzzzzzz" })
}

/// Returns the replies to a pipeline.
fn pipeline(client: &mut Connection, commands: &[Vec<&str>]) -> Vec<Reply> {
    client.send(commands);
    commands.iter().map(|_| client.next_reply().unwrap()).collect()
}

/// Expects consecutive picks to cover all pairs of thirds of the collection evenly.
fn assert_uniform_pairs(picks: &[String], size: usize, context: &str) {
    let third =
        |pick: &str| pick.split_once(':').expect(pick).1.parse::<usize>().unwrap() * 3 / size;
    let mut counts = [0.0_f64; 9];
    picks.chunks(2).for_each(|pair| counts[3 * third(&pair[0]) + third(&pair[1])] += 1.0);
    let expected: f64 = picks.len() as f64 / 18.0;
    let chi_squared: f64 = counts.iter().map(|count| (count - expected).powi(2) / expected).sum();
    // With 8 degrees of freedom, fair picks exceed this about once in a million checks at most.
    assert!(chi_squared < 55.0, "{context}: {counts:?}");
}

fn check_all_modes(client: &mut Connection, command: &str, write: &str, size: usize) {
    const COUNT: usize = 120;
    let [pick, write]: [Vec<&str>; 2] = [command, write].map(|line| line.split(' ').collect());
    let check = |mode: &str, replies: Vec<Reply>| {
        let picks: Vec<String> =
            replies.iter().flat_map(words).filter(|word| word.contains(':')).collect();
        assert_eq!(picks.len(), COUNT, "{command} {mode}: {replies:?}");
        assert_uniform_pairs(&picks, size, &format!("{command} {mode}, {size} elements"));
    };
    check("alone", (0..COUNT).map(|_| client.call(&pick)).collect());
    let reads: Vec<Vec<&str>> = vec![pick.clone(); COUNT];
    let mixed: Vec<Vec<&str>> =
        reads.chunks(2).flat_map(|two| two.iter().chain([&write])).cloned().collect();
    for commands in [reads, mixed] {
        check("in a pipeline", pipeline(client, &commands));
        check(
            "in MULTI",
            pipeline(client, &[vec![vec!["MULTI"]], commands, vec![vec!["EXEC"]]].concat()),
        );
    }
    let script = format!(
        "local r = {{}} for i = 1, {COUNT} do r[i] = redis.call(unpack(ARGV)) end return r"
    );
    for eval in ["EVAL", "EVAL_RO"] {
        check(eval, vec![client.call(&[&[eval, &script, "0"], &pick[..]].concat())]);
    }
}

/// Sends a command with an element for each number. `element` has `{}` in place of its name.
fn fill(client: &mut Connection, command: &str, element: &str, size: usize) {
    let elements: Vec<String> =
        (0..size).map(|number| element.replace("{}", &name(number))).collect();
    client.say(&format!("{command} {}", elements.join(" ")));
}

#[test]
fn members_and_fields() {
    let cluster = Cluster::builder(1).frontends().start();
    let mut client: Connection = cluster.redis(0);
    for (pick, add, element, size) in [
        ("ZRANDMEMBER z", "ZADD z", "1 {}", 3),
        ("HRANDFIELD h", "HSET h", "{} 1", 3),
        ("SRANDMEMBER s", "SADD s", "{}", 3),
        ("SRANDMEMBER s", "SADD s", "{}", 9_000),
    ] {
        fill(&mut client, add, element, size);
        check_all_modes(
            &mut client,
            pick,
            &format!("{add} {}", element.replace("{}", &name(0))),
            size,
        );
        fill(&mut client, add, element, 9_000);
        for count in [900, -900] {
            let picks: Vec<String> =
                client.say(&format!("{pick} {count}")).split(' ').map(String::from).collect();
            assert_uniform_pairs(&picks, 9_000, pick);
        }
    }
}

#[test]
fn keys() {
    let cluster = Cluster::builder(1).frontends().start();
    let mut client: Connection = cluster.redis(0);
    fill(&mut client, "MSET", "{} 1", 3);
    check_all_modes(&mut client, "RANDOMKEY", &format!("INCR {}", name(0)), 3);
    // These need more than one page of a listing.
    fill(&mut client, "MSET", "{} 1", 3_000);
    let picks: Vec<String> = (0..30).map(|_| client.say("RANDOMKEY")).collect();
    assert_uniform_pairs(&picks, 3_000, "RANDOMKEY");
}
