// ioredis in Redis Cluster mode: node ioredis_cluster.js HOST PORT DOOMED_PORT
// The two ports are gateways of one cluster. The second is the older one, so it is the master. The script shuts it down.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { promisify } from 'node:util';
import Redis from 'ioredis';

const [host, port, doomedPort] = [process.argv[2], Number(process.argv[3]), Number(process.argv[4])];
let checks = 0;
const same = (found, wanted) => { checks += 1; assert.deepEqual(found, wanted); };
const r = new Redis.Cluster([{ host, port: doomedPort }]);
const other = new Redis.Cluster([{ host, port }], { scaleReads: 'all' });

const keys = Array.from({ length: 50 }, (_, n) => `io:${n}`);
same(await Promise.all(keys.map((key) => r.incr(key))), keys.map(() => 1));
same(await Promise.all(keys.map((key) => other.get(key))), keys.map(() => '1'));
same(r.nodes('master').map((node) => node.options.port), [doomedPort]);
same(await r.multi().incr('{t}a').hset('{t}h', 'f', 'v').exec(), [[null, 1], [null, 1]]);
same(await r.pipeline().get('{t}a').hget('{t}h', 'f').exec(), [[null, '1'], [null, 'v']]);

const popped = other.blpop('jobs', 30);
await r.rpush('jobs', 'one');
same(await popped, ['jobs', 'one']);
await other.subscribe('news');
const heard = once(other, 'message');
await r.publish('news', 'hello');
same(await heard, ['news', 'hello']);
other.disconnect();

// The client goes on with a server that it was never given.
const doomed = new Redis({ host, port: doomedPort, retryStrategy: null });
await assert.rejects(doomed.shutdown(), /Connection is closed/);
same(await r.incr('io:0'), 2);
// It asks for the slots again only if that command met the closing connection.
await promisify(r.refreshSlotsCache).call(r);
same(r.nodes('master').map((node) => node.options.port), [port]);
r.disconnect();
console.log(`ioredis, cluster mode: ${checks} checks`);
