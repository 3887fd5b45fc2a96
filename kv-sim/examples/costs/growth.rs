//! Commands whose cost must not grow with the data, on one node.
//!
//! `.ci/costs` counts the instructions of each on little data and on 30 times as much, and keeps the ratio.

use std::path::Path;
use std::time::Duration;

use crate::USUAL;
use crate::cluster::{Cluster, Shape};
use crate::rounds::{Command, command};

/// Makes the calls that are counted: `.ci/costs` knows this function by its name.
#[inline(never)]
fn run_counted_commands(cluster: &mut Cluster, commands: &[Command]) -> anyhow::Result<()> {
    commands.chunks(1).try_for_each(|command| cluster.pipeline(command))
}

/// Prints the name of each command, in the order of the counts.
pub(crate) fn count(dir: &Path) -> anyhow::Result<()> {
    let shape = Shape { node_count: 1, shard_count: 2, ..USUAL };
    for size in [400, 12_000] {
        let cluster: &mut Cluster = &mut Cluster::start(shape, &dir.join(size.to_string()))?;
        let fill = |head: &str, each: &dyn Fn(usize) -> String| -> Command {
            command((0..size).fold(head.to_owned(), |line, at| line + " " + &each(at)))
        };
        // The first update splits the string, which is not counted.
        cluster.pipeline(&[command(format!("SETRANGE b {} x", 100 * size))])?;
        let steps: [(&str, Command, &str); 8] = [
            ("setbit", command("APPEND b x"), "SETBIT b # 1"),
            ("append", command("PING"), "APPEND b #"),
            ("expire", command("PING"), "EXPIRE b 9999#"),
            ("hrandfield", fill("HSET h", &|at| format!("{at} v")), "HRANDFIELD h"),
            ("zadd", fill("ZADD z", &|at| format!("1 {at}")), "ZADD few 1 #"),
            ("zinter", command("PING"), "ZINTER 2 few z"),
            ("dbsize", fill("MSET", &|at| format!("{at} v")), "DBSIZE"),
            ("scan-deleted", fill("DEL", &|at| at.to_string()), "SCAN 0"),
        ];
        for (name, before, counted) in steps {
            cluster.pipeline(&[before])?;
            cluster.pass(Duration::from_millis(1_500))?;
            let nth = |at: usize| command(counted.replace('#', &at.to_string()));
            run_counted_commands(cluster, &Vec::from_iter((0..10).map(nth)))?;
            println!("{name}");
        }
    }
    Ok(())
}
