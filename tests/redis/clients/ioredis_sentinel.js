// ioredis configured for Sentinel, run by sentinel.py: node ioredis_sentinel.js NAME PASSWORD PORT PID
// It knows only the gateway at PORT, learns of the other one, and kills the first.
import assert from 'node:assert/strict';
import Redis from 'ioredis';

const [name, password, port, pid] = [process.argv[2], process.argv[3], Number(process.argv[4]), Number(process.argv[5])];
const sentinels = [{ host: '127.0.0.1', port }];
const r = new Redis({ sentinels, name, password, sentinelPassword: password, failoverDetector: true });
// It reports every failed attempt to reconnect. A command that does not recover fails the script.
r.on('error', () => {});
const serverPort = async () => Number((await r.info('server')).match(/tcp_port:(\d+)/)[1]);

assert.equal(await r.set('io', 1), 'OK');
assert.equal(await serverPort(), port);
const closed = new Promise((resolve) => r.once('close', resolve));
process.kill(pid, 'SIGKILL');
await closed;
assert.equal(await r.incr('io'), 2);
assert.notEqual(await serverPort(), port);
r.disconnect();
console.log('ioredis with Sentinel: 4 checks');
