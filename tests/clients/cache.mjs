// The client cache of node-redis, as its documentation shows it. Usage: node cache.mjs URL KV ARGUMENT...
// KV with its arguments writes through another node.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { setTimeout } from 'node:timers/promises';
import { BasicClientSideCache, createClient } from 'redis';

const [url, kv, ...options] = process.argv.slice(2);
const cache = new BasicClientSideCache({ ttl: 0, maxEntries: 0, evictPolicy: 'LRU' });
const client = await createClient({ url, RESP: 3, clientSideCache: cache }).connect();

// A write's own change empties the cache once more, a moment later.
async function cached(key, value) {
  for (let attempt = 0; attempt < 1000; attempt++) {
    const hits = cache.stats().hitCount;
    if ((await client.get(key)) === value && cache.stats().hitCount > hits) return;
    await setTimeout(10);
  }
  assert.fail(`the cache never has ${key} = ${value}`);
}

for (let round = 0; round < 20; round++) {
  await client.set('cached', `own ${round}`);
  assert.equal(await client.get('cached'), `own ${round}`);
  await setTimeout(50);
  await cached('cached', `own ${round}`);
  execFileSync(kv, [...options, 'put', 'cached', `other ${round}`]);
  await cached('cached', `other ${round}`);
}
await client.close();
console.log('the cache of node-redis works');
