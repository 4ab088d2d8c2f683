// A socket.io server for each gateway; each must see the clients of all: node socketio_sockets.js PORT...
const assert = require('assert/strict');
const { once } = require('events');
const { createServer } = require('http');
const { createAdapter, createShardedAdapter } = require('@socket.io/redis-adapter');
const Redis = require('ioredis');
const { Server } = require('socket.io');
const { io: connect } = require('socket.io-client');

const CLIENTS = 3;

async function start(port, adapter) {
  const [publisher, subscriber] = [0, 1].map(() => new Redis(Number(port), '127.0.0.1'));
  const http = createServer().listen(0, '127.0.0.1');
  await once(http, 'listening');
  const server = new Server(http, { adapter: adapter(publisher, subscriber) });
  // Its reply follows the confirmations of the adapter's subscriptions.
  await subscriber.ping();
  for (let nth = 0; nth < CLIENTS; nth++) {
    const client = connect(`http://127.0.0.1:${http.address().port}`, { forceNew: true });
    client.on('call', (answer) => answer(nth));
    await once(client, 'connect');
  }
  return server;
}

async function main() {
  for (const adapter of [createAdapter, createShardedAdapter]) {
    const servers = await Promise.all(process.argv.slice(2).map((port) => start(port, adapter)));
    for (const server of servers) {
      assert.equal((await server.fetchSockets()).length, CLIENTS * servers.length);
      assert.equal((await server.timeout(10000).emitWithAck('call')).length, CLIENTS * servers.length);
    }
  }
  console.log('every server sees all clients');
  process.exit(0);
}

main();
