// redis-py, ioredis and BullMQ move to another node through Sentinel discovery when theirs is stopped, killed or cut
// off from its peers. Usage: node failover.mjs KV_NODE BASE_PORT PYTHON FAULT...
// The fault `cut` adds firewall rules, so run it as root in a new network namespace.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { createInterface } from 'node:readline';
import { setTimeout } from 'node:timers/promises';
import { Queue, Worker } from 'bullmq';
import Redis from 'ioredis';

const [program, base, python, ...faults] = process.argv.slice(2);
const [nativePorts, redisPorts] = [0, 3].map((offset) => [0, 1, 2].map((at) => Number(base) + offset + at));
const [home, children] = [mkdtempSync(`${tmpdir()}/kv-failover-`), []];
process.on('exit', () => {
  children.forEach((child) => child.kill('SIGKILL'));
  rmSync(home, { recursive: true, maxRetries: 9 });
});

// All nodes share an address, so the firewall recognizes the first one by the group of its sockets.
const GROUP = 54321;
function start(at) {
  const peers = nativePorts.map((port, at) => `${at + 1}=127.0.0.1:${port}`).join(',');
  const options = `start --id ${at + 1} --peers ${peers} --listen 127.0.0.1:${nativePorts[at]} --auto-upgrade
    --redis 127.0.0.1:${redisPorts[at]} --redis-sentinel kv --disk-reserve 64 --data-dir`.split(/\s+/);
  const gid = at === 0 && faults.includes('cut') ? GROUP : undefined;
  children.push(spawn(program, [...options, `${home}/${at}`], { stdio: 'ignore', gid }));
  return children.at(-1);
}
function cut() {
  const input = `table inet cut { chain output {
    type filter hook output priority 0
    meta skgid ${GROUP} tcp dport { ${nativePorts.slice(1)} } drop
    meta skgid != ${GROUP} tcp dport ${nativePorts[0]} drop
  }\n}`;
  execFileSync('nft', [input]);
}

const ignore = () => {};
async function until(describe, holds) {
  for (const end = Date.now() + 90_000; !(await holds().catch(ignore)); await setTimeout(50)) {
    assert(Date.now() < end, `timed out waiting for ${describe()}`);
  }
}

async function check(fault, victim) {
  const direct = new Redis({ host: '127.0.0.1', port: redisPorts[0], retryStrategy: () => 100 }).on('error', ignore);
  await until(() => 'the first node', () => direct.hset('ready', fault, 1).then(() => true));
  direct.disconnect();

  // The port of the node through which each client last made progress.
  const ports = { 'redis-py': 0, ioredis: 0, subscriber: 0, producer: 0, worker: 0 };
  const reach = (holds) =>
    until(() => `${fault}: ${JSON.stringify(ports)}`, async () => Object.values(ports).every(holds));
  const sentinels = redisPorts.map((port) => ({ host: '127.0.0.1', port }));
  const connect = () => new Redis({ sentinels, name: 'kv', maxRetriesPerRequest: null }).on('error', ignore);
  const [client, subscriber, producer, consumer] = [connect(), connect(), connect(), connect()];
  const script = spawn(python, ['failover.py', ...redisPorts], { stdio: ['ignore', 'pipe', 'inherit'] });
  children.push(script);
  createInterface(script.stdout).on('line', (line) => (ports['redis-py'] = Number(line)));
  await subscriber.on('message', () => (ports.subscriber = subscriber.stream.remotePort)).subscribe('news');

  const [added, processed, errors] = [[], new Set(), []];
  const settings = { lockDuration: 2000, stalledInterval: 1000, maxStalledCount: 99, runRetryDelay: 200 };
  const worker = new Worker(fault, async ({ id }) => void processed.add(id), { connection: consumer, ...settings });
  worker.on('completed', () => (ports.worker = consumer.stream.remotePort)).on('error', ignore);
  const queue = new Queue(fault, { connection: producer }).on('error', ignore);
  let isOver = false;
  async function repeat(step) {
    for (; !isOver; await setTimeout(50)) await step().catch((error) => errors.push(error.message));
  }
  const loops = [
    repeat(async () => {
      await client.publish('news', await client.incr(fault));
      ports.ioredis = client.stream.remotePort;
    }),
    repeat(async () => {
      added.push((await queue.add('job', {})).id);
      ports.producer = producer.stream.remotePort;
    }),
  ];

  await reach((port) => port === redisPorts[0]);
  const [began, exited] = [Date.now(), once(victim, 'exit')];
  if (fault === 'cut') cut();
  else victim.kill(fault);
  await reach((port) => redisPorts.slice(1).includes(port));
  console.log(`${fault}: all clients moved within ${Date.now() - began} ms; ioredis saw ${errors.length} errors`);
  isOver = true;
  await Promise.all(loops);
  await until(() => 'all jobs', async () => added.every((id) => processed.has(id)));
  assert.deepEqual(errors.filter((text) => !/^(CLUSTERDOWN|TRYAGAIN|UNKNOWN)/.test(text)), []);

  await worker.close(true);
  [client, subscriber, producer, consumer].forEach((connection) => connection.disconnect());
  [script, victim].forEach((child) => child.kill('SIGKILL'));
  await exited;
  if (fault === 'cut') execFileSync('nft', ['delete table inet cut']);
}

[1, 2].forEach((at) => start(at));
for (const fault of faults) await check(fault, start(0));
process.exit();
