// Node's etcd3 with TLS and a password. Usage: client.cjs IP,... PASSWORD
const assert = require("node:assert/strict");
const dns = require("node:dns/promises");
const { once, on } = require("node:events");
const { readFileSync } = require("node:fs");
const { Etcd3, EtcdLockFailedError } = require("etcd3");

async function main([addresses, password]) {
  // grpc-js would send an IP address as the TLS server name, which Node.js rejects.
  // So the nodes get a host name that is in all their certificates.
  dns.lookup = async () => addresses.split(",").map((address) => ({ address, family: 4 }));
  const client = new Etcd3({
    hosts: "https://kv-node:2379",
    credentials: { rootCertificate: readFileSync("certs/ca.crt") },
    auth: { username: "root", password },
  });
  const keys = client.namespace("node/");

  // This client keeps revisions in doubles, so it would skip events at revisions above 2^53.
  const revisions = [];
  for (let i = 0; i < 30; i++) revisions.push((await keys.put(`k/${i}`).value(i)).header.revision);
  const watcher = keys.watch().prefix("k/").startRevision(revisions[5]).watcher();
  const seen = [];
  for await (const [kv] of on(watcher, "put")) {
    seen.push(kv.mod_revision);
    if (kv.mod_revision === revisions.at(-1)) break;
  }
  assert.deepEqual(seen, revisions.slice(5));
  assert.equal(await keys.getAll().prefix("k/").count(), 30);

  const lease = keys.lease(600);
  await lease.put("k/leased").value("x");
  assert.equal((await lease.keepaliveOnce()).TTL, "600");
  const [[deleted]] = await Promise.all([once(watcher, "delete"), lease.revoke()]);
  assert.equal(deleted.key.toString(), "k/leased");
  await watcher.cancel();

  const increment = async (tx) => tx.put("node/sum").value((await tx.get("node/sum").number()) + 1);
  await Promise.all([1, 2, 3, 4].map(() => client.stm({ retries: 10 }).transact(increment)));
  assert.equal(await keys.get("sum").number(), 4);

  const lock = () => keys.lock("lock").ttl(600);
  await lock().do(() => assert.rejects(lock().acquire(), EtcdLockFailedError));
  await lock().do(() => {});

  const election = client.election("node", 600);
  const first = await election.campaign("first").wait();
  const second = election.campaign("second");
  assert.equal(await election.leader(), "first");
  await Promise.all([second.wait(), first.resign()]);
  assert.equal(await election.leader(), "second");
  await second.resign();
  client.close();
  console.log("ok");
  process.exit(); // The library can keep timers running after close().
}

main(process.argv.slice(2));
