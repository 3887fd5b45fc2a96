//! The examples of the guide's pages on values, many keys, eventual keyspaces, indexes, SQL, feeds and locks.

use std::time::Duration;

use kv_client::values::{End, ErrorKind, Plan, Span, Ttl};
use kv_client::{Client, ClientError, Setting, Transaction, WriteBatch};
use kv_tests::cluster::Cluster;

const VALUES: &str = include_str!("../../../docs/guide/values.md");
const EVENTUAL: &str = include_str!("../../../docs/guide/eventual.md");
const BULK: &str = include_str!("../../../docs/guide/bulk.md");
const INDEXES: &str = include_str!("../../../docs/guide/indexes.md");
const FEEDS: &str = include_str!("../../../docs/guide/feeds.md");
const LOCKS: &str = include_str!("../../../docs/guide/locks.md");
const SQL: &str = include_str!("../../../docs/guide/sql.md");

fn blocks(page: &'static str, language: &str) -> Vec<&'static str> {
    let parts = page.split("```");
    let blocks: Vec<&str> = parts.filter_map(|part| part.strip_prefix(language)).collect();
    assert!(!blocks.is_empty(), "the page has examples");
    blocks
}

#[test]
fn the_commands_print_what_the_pages_say() {
    check_commands(VALUES);
    check_commands(BULK);
    check_commands(EVENTUAL);
    check_commands(INDEXES);
    check_commands(SQL);
    check_commands(FEEDS);
    check_commands(LOCKS);
}

fn check_commands(page: &'static str) {
    let cluster = Cluster::raised(1);
    for example in blocks(page, "console").concat().split("$ kv ").skip(1) {
        let (line, expected) = example.split_once('\n').unwrap();
        // A last argument may stand in double quotes.
        let (plain, last) = line
            .strip_suffix('"')
            .and_then(|it| it.split_once(" \""))
            .map_or((line, None), |it| (it.0, Some(it.1)));
        let output = cluster.kv(&plain.split(' ').chain(last).collect::<Vec<&str>>(), "");
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let [printed, expected] = [&printed[..], expected].map(|text| {
            // Versions and tokens differ from run to run.
            let text: &str = text.split(", version ").next().unwrap().trim_end();
            let parts = text.split_inclusive(|it: char| !it.is_ascii_digit());
            parts
                .map(|it| {
                    if it.len() > 15 {
                        it.trim_start_matches(|it: char| it.is_ascii_digit())
                    } else {
                        it
                    }
                })
                .collect::<String>()
        });
        assert_eq!(printed, expected, "kv {line}");
    }
}

#[tokio::test]
async fn the_programs_of_the_page_run() -> Result<(), ClientError> {
    let bare = |text: &str| text.split_whitespace().collect::<String>();
    for block in
        [VALUES, EVENTUAL, INDEXES, SQL, FEEDS, LOCKS].map(|page| blocks(page, "rust")).concat()
    {
        assert!(bare(include_str!("guide.rs")).contains(&bare(block)), "this test lacks {block}");
    }
    let cluster = std::thread::spawn(|| Cluster::raised(1)).join().unwrap();
    let client = Client::connect(vec![cluster.endpoints()]).unwrap();

    let jobs = client.list("jobs");
    jobs.push_back(["mail", "bill"]).await?;
    assert_eq!(jobs.pop_front().await?, Some("mail".into()));

    let board = client.sorted_set("board");
    board.add([("ann", 12.0), ("bob", 7.5)]).await?;
    assert_eq!(board.range(Span::scores(10.0..), End::Front).await?, [("ann".into(), 12.0)]);

    client.hash("user:1").set("name", "Ann").await?;
    client.key("user:1").expire(Duration::from_secs(60)).await?;
    let error = client.counter("user:1").add(1).await.unwrap_err();
    assert_eq!(error.kind(), Some(ErrorKind::WrongType));

    let finish = async |txn: &mut Transaction| {
        let Some(job) = txn.list("jobs").pop_front().await? else { return Ok(0) };
        txn.set("done").add([job]).await?;
        txn.counter("finished").add(1).await
    };
    assert_eq!(client.transact(finish).await?, 1);

    let mut batch = WriteBatch::new();
    batch.put("order/7", "tea").update(Plan.list("orders").push_back(["7"]));
    client.write_batch(batch).await?;

    let snapshot = client.begin_read_only().await?;
    client.delete("orders").await?;
    assert_eq!(snapshot.list("orders").range(0, -1).await?, ["7"]);

    client.create_keyspace("cache", &[Setting::DefaultTtlMs(Some(60_000))]).await?;
    let cache = client.keyspace("cache").await?;
    cache.put("page", "<html>").await?;
    assert!(matches!(cache.key("page").ttl().await?, Ttl::Left(_)));

    client.create_keyspace("carts", &[Setting::Replicas(Some(3)), Setting::Siblings]).await?;
    let carts = client.keyspace("carts").await?;
    carts.put("ann", "milk").await?;
    carts.put("ann", "tea").await?;

    let seen = carts.siblings("ann").await?;
    let both: Vec<u8> = seen.values.join(&b',');
    carts.put("ann", "jam").await?;
    carts.resolve("ann", seen.token, Some(both.into())).await?;
    assert_eq!(carts.siblings("ann").await?.values, ["jam", "milk,tea"]);
    Ok(())
}

#[rustfmt::skip]
mod indexes {
    use kv_client::indexes::{ColumnType, Definition, Lookup};

    async fn orders(client: &kv_client::Client) -> Result<(), kv_client::ClientError> {
        client.put("order/1", r#"{"state": "open", "total": 250}"#).await?;
        let by_total = Definition::json("by-total", "order/")
            .column("$.state", ColumnType::Text)
            .column("$.total", ColumnType::Integer);
        let index = client.create_index(&by_total, |_progress| {}).await?;

        let large = Lookup::equal("open").range(100..).reverse().limit(50);
        let snapshot = client.begin_read_only().await?;
        let page = snapshot.find(&index, &large).await?;
        assert_eq!(page.keys, ["order/1"]);
        assert_eq!(snapshot.count_hits(&index, &large).await?, 1);

        let mut txn = client.begin().await?;
        txn.put("order/2", r#"{"state": "open", "total": 900}"#).await?;
        assert_eq!(txn.find(&index, &large).await?.keys, ["order/2", "order/1"]);
        txn.commit().await.map(drop)
    }

    #[tokio::test]
    async fn the_program_of_the_page_runs() {
        let cluster = std::thread::spawn(|| super::Cluster::raised(1)).join().unwrap();
        orders(&super::Client::connect(vec![cluster.endpoints()]).unwrap()).await.unwrap();
    }
}

#[rustfmt::skip]
mod sql {
    use kv_client::sql::Error;

    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct Account { key: String, balance: i64 }

    async fn transfer(client: &kv_client::Client) -> Result<(), Error> {
        let mut sql = client.sql();
        sql.query("CREATE TABLE accounts (balance INTEGER) ON JSON PREFIX 'account/'", &[]).await?;
        sql.query("INSERT INTO accounts VALUES ('account/ann', 100), ('account/bob', 0)", &[]).await?;

        let add = "UPDATE accounts SET balance = balance + ? WHERE key = ?";
        sql.query("BEGIN", &[]).await?;
        sql.query(add, &[(-30).into(), "account/ann".into()]).await?;
        sql.query(add, &[30.into(), "account/bob".into()]).await?;
        sql.query("COMMIT", &[]).await?;

        let poor: Vec<Account> = sql.query("SELECT * FROM accounts WHERE balance < 50", &[]).await?.typed().await?;
        assert_eq!(poor, [Account { key: "account/bob".into(), balance: 30 }]);
        Ok(())
    }

    #[tokio::test]
    async fn the_program_of_the_page_runs() {
        let cluster = std::thread::spawn(|| super::Cluster::raised(1)).join().unwrap();
        transfer(&super::Client::connect(vec![cluster.endpoints()]).unwrap()).await.unwrap();
    }
}

#[rustfmt::skip]
mod feeds {
    use kv_client::feeds::{Event, Feed, Start, Subject};

    async fn follow(client: &kv_client::Client) -> Result<String, kv_client::ClientError> {
        client.set_feed(Some(Feed::default())).await?;
        let mut watch = client.watch(Subject::prefix("user/"), Start::Now).await?;
        let version = client.put("user/1", "Ann").await?;
        loop {
            if let Event::Commit(commit, cursor) = watch.next().await? {
                assert_eq!((commit.version, &commit.changes[0].key[..]), (version, &b"user/1"[..]));
                return Ok(cursor.to_string());
            }
        }
    }

    use std::time::Duration;

    async fn bill(client: &kv_client::Client) -> Result<(), kv_client::ClientError> {
        let lease = client.lease(Duration::from_secs(10)).await?;
        lease.put("worker/1", "10.0.0.1:80").await?;
        let lock = lease.lock("billing").await?;

        let mut txn = client.begin().await?;
        txn.guard("billing", lock.token()).await?;
        txn.put("bill/7", "sent").await?;
        txn.commit().await?;

        lease.revoke().await?;
        assert!(client.get("worker/1").await?.is_none());
        Ok(())
    }

    #[tokio::test]
    async fn the_programs_of_the_pages_run() {
        let cluster = std::thread::spawn(|| super::Cluster::raised(1)).join().unwrap();
        let client = super::Client::connect(vec![cluster.endpoints()]).unwrap();
        follow(&client).await.unwrap().parse::<kv_client::feeds::Cursor>().unwrap();
        bill(&client).await.unwrap();
    }
}
