// The jobs per second that BullMQ takes from 4 producers and gives to 16 workers. Arguments: PORT COUNT
import { Queue, Worker } from 'bullmq';

const [port, count] = process.argv.slice(-2).map(Number);
const connection = { host: '127.0.0.1', port };
const queue = new Queue('jobs', { connection });
const worker = new Worker('jobs', async () => {}, { connection, concurrency: 16 });
await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);

const begin = performance.now();
let [added, done] = [0, 0];
worker.on('completed', () => {
  if (++done < count) return;
  console.log((1000 * count) / (performance.now() - begin));
  process.exit();
});
for (let producer = 0; producer < 4; producer++) {
  (async () => {
    while (added++ < count) await queue.add('job', { text: 'some' });
  })();
}
