// BullMQ, scripts and MULTI on three nodes that are killed in turn. Usage: node kills.mjs KV_NODE BASE_PORT SECONDS
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { setTimeout } from 'node:timers/promises';
import { Queue, Worker } from 'bullmq';
import Redis from 'ioredis';

const [program, base, seconds] = [process.argv[2], Number(process.argv[3]), Number(process.argv[4])];
const [places, home] = [[0, 1, 2], mkdtempSync(`${tmpdir()}/kv-kills-`)];
const peers = places.map((at) => `${at + 1}=127.0.0.1:${base + at}`).join(',');
function start(at) {
  const words = `start --id ${at + 1} --peers ${peers} --listen 127.0.0.1:${base + at} --auto-upgrade`.split(' ');
  const more = ['--redis', `127.0.0.1:${base + 3 + at}`, '--disk-reserve', '64', '--data-dir', `${home}/${at}`];
  return spawn(program, [...words, ...more], { stdio: 'ignore' });
}
const nodes = places.map(start);
process.on('exit', () => {
  nodes.forEach((node) => node.kill('SIGKILL'));
  rmSync(home, { recursive: true, maxRetries: 9 });
});

const ignore = () => {};
const connect = (at, options) =>
  new Redis({ host: '127.0.0.1', port: base + 3 + at, retryStrategy: () => 100, ...options }).on('error', ignore);
const patient = (at) => connect(at, { maxRetriesPerRequest: null });
async function until(what, holds) {
  for (const end = Date.now() + 120_000; !(await holds().catch(ignore)); await setTimeout(100)) {
    assert(Date.now() < end, `never: ${what}`);
  }
}
const judge = patient(0);
await until('the cluster is raised', () => judge.hset('ready', 'is', 1).then(() => true));
let isOver = false;

// A queue hands a job out again if it has stalled, that is if its worker has not heard of it or could not finish it.
// The job counts both. Its turns can reach the workers in any order.
const [added, finished, turns, faults] = [new Set(), new Set(), new Map(), []];
async function work({ id, attemptsStarted, stalledCounter, attemptsMade }) {
  const earlier = turns.get(id) ?? [];
  turns.set(id, [...earlier, attemptsStarted]);
  if (earlier.includes(attemptsStarted)) faults.push(`${id} has had one turn twice`);
  if (attemptsStarted > 1 + stalledCounter) faults.push(`${id} has come again without a stall`);
  if (attemptsMade > 0) faults.push(`${id} has come back after its end`);
}
function finish({ id }) {
  if (finished.has(id)) faults.push(`${id} has ended twice`);
  finished.add(id);
}
const settings = { concurrency: 5, lockDuration: 5000, stalledInterval: 2000, maxStalledCount: 99, runRetryDelay: 200 };
for (const at of places) {
  const worker = new Worker('jobs', work, { connection: patient(at), ...settings });
  worker.on('completed', finish).on('error', ignore);
}
const queues = places.map((at) => new Queue('jobs', { connection: patient(at) }).on('error', ignore));
async function produce(queue, at) {
  for (let number = 0; !isOver; number++) {
    const jobId = `job-${at}-${number}`;
    await until(`${jobId} is added`, () => queue.add('job', {}, { jobId }));
    added.add(jobId);
    while (added.size > finished.size + 100 && !isOver) await setTimeout(20);
  }
}

// Each transfer counts itself. The client sends none twice, so the count lies between the sure and the possible ones.
const accounts = Array.from({ length: 6 }, (_, at) => `account:${at}`);
const transfer = `redis.call('DECRBY', KEYS[1], 7) redis.call('INCRBY', KEYS[2], 7) return redis.call('INCR', KEYS[3])`;
const total = `local sum = 0 for _, key in ipairs(KEYS) do sum = sum + (redis.call('GET', key) or 0) end return sum`;
const paid = [0, 0, 0, 0, 0, 0];
async function pay(number) {
  const noRepeats = { autoResendUnfulfilledCommands: false, enableOfflineQueue: false, maxRetriesPerRequest: 0 };
  const client = connect(number % 3, noRepeats);
  const [counter, pick] = [`count:${number}`, () => accounts[Math.floor(Math.random() * accounts.length)]];
  const ways = [
    () => client.eval(transfer, 3, pick(), pick(), counter),
    async () => (await client.multi().decrby(pick(), 5).incrby(pick(), 5).incr(counter).exec())[2][1],
  ];
  let possible = 0;
  for (let turn = 0; !isOver; turn++) {
    possible += client.status === 'ready';
    const count = await ways[turn % 2]().catch(() => setTimeout(50));
    if (count === undefined) continue;
    assert(++paid[number] <= count && count <= possible, `${counter} is ${count}, not ${paid[number]} to ${possible}`);
    if (turn % 5 === 0) assert.equal(await client.eval(total, accounts.length, accounts).catch(() => 0), 0);
  }
}

const running = Promise.all([...queues.map(produce), ...paid.map((_, number) => pay(number))]);
const progress = () => [finished.size, ...paid];
let kills = 0;
for (const end = Date.now() + 1000 * seconds; Date.now() < end; kills++) {
  const before = progress();
  await until('all clients go on', async () => progress().every((count, at) => count > before[at]));
  await setTimeout(2000 * Math.random());
  const node = nodes[kills % 3];
  assert(node.kill('SIGKILL'), 'a node has ended by itself');
  await once(node, 'exit');
  await setTimeout(1000 * Math.random());
  nodes[kills % 3] = start(kills % 3);
}
isOver = true;
await running;
await until('all jobs are done', async () => (await queues[0].getCompletedCount()) >= added.size);
assert.deepEqual(new Set(await judge.zrange('bull:jobs:completed', 0, -1)), added);
assert.deepEqual([new Set(turns.keys()), faults], [added, []]);
assert.equal(await judge.eval(total, accounts.length, accounts), 0);
const repeated = [...turns.values()].filter((all) => all.length > 1).length;
console.log(`${kills} kills: ${added.size} jobs, ${repeated} of them again after a stall; transfers ${paid.join(' ')}`);
process.exit();
