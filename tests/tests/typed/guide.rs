//! The Rust examples of the guides. `manual/guide.rs` runs their shell examples.

use std::assert_matches;
use std::time::Duration;

use kv_client::values::{End, ErrorKind, Plan, Span, Ttl};
use kv_client::{Client, ClientError, Setting, Transaction, WriteBatch};
use kv_tests::cluster::Cluster;

#[test]
fn this_file_contains_every_rust_example() {
    let bare = |text: &str| text.split_whitespace().collect::<String>();
    // The page on testing quotes the example application, which `.ci/example` runs.
    let sources: &str = concat!(
        include_str!("guide.rs"),
        include_str!("../../../examples/shop/src/lib.rs"),
        include_str!("../../../examples/shop/tests/simulation.rs"),
    );
    let source: String =
        sources.lines().filter(|line| !line.contains("on purpose")).map(bare).collect();
    for (path, page) in kv_tests::content(&kv_tests::workspace_root().join("docs/guide")) {
        let page = String::from_utf8(page).unwrap();
        for block in page.split("```").filter_map(|part| part.strip_prefix("rust")) {
            assert!(source.contains(&bare(block)), "{}: not tested: {block}", path.display());
        }
    }
}

#[tokio::test]
async fn the_programs_of_the_page_run() -> Result<(), ClientError> {
    let cluster = std::thread::spawn(|| Cluster::start(1)).join().unwrap();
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
    assert_matches!(cache.key("page").ttl().await?, Ttl::Left(_));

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
        let cluster = std::thread::spawn(|| super::Cluster::start(1)).join().unwrap();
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
        let cluster = std::thread::spawn(|| super::Cluster::start(1)).join().unwrap();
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
                return Ok(watch.scoped(cursor).to_string());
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
        let cluster = std::thread::spawn(|| super::Cluster::start(1)).join().unwrap();
        let client = super::Client::connect(vec![cluster.endpoints()]).unwrap();
        follow(&client).await.unwrap().parse::<kv_client::feeds::Cursor>().unwrap();
        bill(&client).await.unwrap();
    }
}

#[rustfmt::skip]
mod basics {
    use kv_client::Client;

    /// `endpoint` is the address of any node, such as "127.0.0.1:7101".
    async fn greet(endpoint: String) -> Result<(), Box<dyn std::error::Error>> {
        let client = Client::connect(vec![endpoint])?;
        client.put("greeting", "hello").await?;
        if let Some(found) = client.get("greeting").await? {
            println!("{}", found.value.as_str().unwrap_or("(not UTF-8)"));
        }
        Ok(())
    }

    #[tokio::test]
    async fn the_example_runs() {
        let cluster = std::thread::spawn(|| super::Cluster::start(1)).join().unwrap();
        greet(cluster.endpoints()).await.unwrap();
    }
}

#[rustfmt::skip]
mod transactions {
    use kv_client::{Client, ClientError, Transaction};

    async fn swap(txn: &mut Transaction) -> Result<bool, ClientError> {
        let left = txn.get_for_update("left").await?;
        let right = txn.get_for_update("right").await?;
        let (Some(left), Some(right)) = (left, right) else {
            return Ok(false);
        };
        txn.put("left", right.value).await?;
        txn.put("right", left.value).await?;
        Ok(true)
    }

    async fn run(client: Client) -> Result<bool, ClientError> {
        client.transact(swap).await
    }

    #[tokio::test]
    async fn the_example_runs() {
        let cluster = std::thread::spawn(|| super::Cluster::start(1)).join().unwrap();
        let client = Client::connect(vec![cluster.endpoints()]).unwrap();
        client.put("left", "1").await.unwrap();
        client.put("right", "2").await.unwrap();
        assert!(run(client).await.unwrap());
    }
}

#[rustfmt::skip]
mod conditions {
    use kv_client::blocking::Client;
    use kv_client::{ClientError, Compare, Op};

    fn take(client: &Client, me: &str) -> Result<bool, ClientError> {
        let result = client.txn(
            vec![Compare::absent("lock"), Compare::value("state", "idle")],
            vec![Op::put("lock", me.to_owned()), Op::put("state", "busy")],
            vec![Op::get("lock")],
        )?;
        if !result.is_met {
            println!("held by {:?}", result.found[0]);
        }
        Ok(result.is_met)
    }

    #[test]
    fn the_example_runs() {
        let cluster = super::Cluster::start(1);
        cluster.client().put("state", "idle").unwrap();
        assert!(take(&cluster.client(), "ann").unwrap());
        assert!(!take(&cluster.client(), "bob").unwrap());
    }
}

#[rustfmt::skip]
mod snapshots {
    use kv_client::blocking::Client;
    use kv_client::{ClientError, KeyRange};

    fn report(client: &Client) -> Result<(), ClientError> {
        let snapshot = client.begin_read_only()?;
        let closed = snapshot.get("closed")?.is_some();
        let mut orders = snapshot.scan(KeyRange::prefix("order/"));
        while let Some(rows) = orders.next_page()? {
            println!("{} orders, closed: {closed}", rows.len());
        }
        Ok(())
    }

    #[test]
    fn the_example_runs() {
        let cluster = super::Cluster::start(1);
        cluster.client().put("order/1", "tea").unwrap();
        report(&cluster.client()).unwrap();
    }
}

#[rustfmt::skip]
mod sessions {
    use kv_client::{Client, ClientError, Consistency};

    /// One process writes, then passes the token along, for example in a cookie.
    async fn write(client: &Client) -> Result<u64, ClientError> {
        client.put("cart/7", "book").await?;
        Ok(client.session_token().await?.0)
    }

    /// Another process continues the session.
    async fn read(client: &Client, token: u64) -> Result<(), ClientError> {
        client.join_session(kv_client::Timestamp(token)).await?;
        let cart = client.get_with("cart/7", Consistency::Sequential).await?;
        assert!(cart.is_some());
        Ok(())
    }

    #[tokio::test]
    async fn the_example_runs() {
        let cluster = std::thread::spawn(|| super::Cluster::start(1)).join().unwrap();
        let client = Client::connect(vec![cluster.endpoints()]).unwrap();
        let other = Client::connect(vec![cluster.endpoints()]).unwrap();
        read(&other, write(&client).await.unwrap()).await.unwrap();
    }
}
