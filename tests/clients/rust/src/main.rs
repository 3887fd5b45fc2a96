//! Two clients of Redis, used as their manuals show, against the server at `REDIS_URL`.

use std::collections::HashMap;
use std::error::Error;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("REDIS_URL")?;
    with_redis(&url)?;
    with_redis(&format!("{url}/3?protocol=resp3"))?;
    with_fred(&url).await?;
    println!("the crates redis and fred work");
    Ok(())
}

fn with_redis(url: &str) -> redis::RedisResult<()> {
    use redis::Commands as _;
    let mut connection = redis::Client::open(url)?.get_connection()?;
    let () = connection.set("count", 42)?;
    let (count,): (i64,) = redis::transaction(&mut connection, &["count"], |connection, pipe| {
        let old: i64 = connection.get("count")?;
        pipe.set("count", old + 1).ignore().get("count").query(connection)
    })?;
    assert_eq!(count, 43);
    let () = connection.hset_multiple("ages", &[("ann", 29), ("bob", 31)])?;
    assert_eq!(connection.hgetall::<_, HashMap<String, u8>>("ages")?["bob"], 31);
    let () = connection.sadd("numbers", (0..100).collect::<Vec<u32>>())?;
    assert_eq!(connection.sscan::<_, u32>("numbers")?.count(), 100);
    let script = redis::Script::new("return redis.call('INCRBY', KEYS[1], ARGV[1])");
    assert_eq!(script.key("count").arg(7).invoke::<i64>(&mut connection)?, 50);
    Ok(())
}

async fn with_fred(url: &str) -> Result<(), fred::error::Error> {
    use fred::prelude::*;
    let client = Builder::from_config(Config::from_url(url)?).build()?;
    client.init().await?;
    let () = client.set("foo", "bar", Some(Expiration::EX(100)), Some(SetOptions::XX), false).await?;
    assert_eq!(client.get::<Option<String>, _>("foo").await?, None);
    let pipeline = client.pipeline();
    let () = pipeline.incr("visits").await?;
    let () = pipeline.incr("visits").await?;
    assert_eq!(pipeline.all::<(i64, i64)>().await?, (1, 2));
    let transaction = client.multi();
    let () = transaction.rpush("jobs", vec!["a", "b"]).await?;
    let () = transaction.lpop("jobs", None).await?;
    assert_eq!(transaction.exec::<(i64, String)>(true).await?, (2, "a".to_owned()));
    let subscriber = client.clone_new();
    subscriber.init().await?;
    let mut messages = subscriber.message_rx();
    subscriber.subscribe("news").await?;
    // fred does not wait for the reply to SUBSCRIBE.
    subscriber.ping::<Value>(None).await?;
    assert_eq!(client.publish::<i64, _, _>("news", "hello").await?, 1);
    assert_eq!(messages.recv().await.ok().and_then(|it| it.value.as_string()).as_deref(), Some("hello"));
    client.quit().await
}
