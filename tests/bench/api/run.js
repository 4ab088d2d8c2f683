// `node run.js NOKV [ETCD]`: the gRPC API beside etcd's, with three nodes each and the same generated client. It prints
// the table of the performance page. See ../README.md for the method. Needs Linux.
import { execFileSync, spawn } from "node:child_process";
import { randomBytes, randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, readdirSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const [nokvProgram, etcdProgram = "etcd"] = process.argv.slice(2);
const ROUNDS = Number(process.env.ROUNDS ?? 3);
const KEYS = 2048;
const VALUE = randomBytes(256);
const LOAD_MS = 3000;
const IDLE_MS = 20_000;
const WATCHERS = 1000;

const load = (file) => grpc.loadPackageDefinition(loadSync(join(import.meta.dirname, file), { longs: String, defaults: true }));
const { KvService } = load("../../../host/cluster/proto/proto/nokv_api/v1/kv.proto").nokv_api.v1;
const { KV, Watch } = load("etcd.proto").etcdserverpb;
const connect = (Service, address) => new Service(address, grpc.credentials.createInsecure(), { "grpc.use_local_subchannel_pool": 1 });
const call = (client, method, request) =>
  new Promise((ok, fail) => client[method](request, { deadline: Date.now() + 10_000 }, (error, got) => (error ? fail(error) : ok(got))));
const keyOf = (number) => Buffer.from(`key/${String(number).padStart(6, "0")}`);
const median = (numbers) => numbers.toSorted((a, b) => a - b)[numbers.length >> 1];

async function freeAddresses(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const addresses = servers.map((server) => `127.0.0.1:${server.address().port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return addresses;
}

const nokv = {
  Client: KvService,
  Watcher: KvService,
  async start(cwd, addresses) {
    const program = resolve(nokvProgram);
    const all = addresses.join(",");
    const serve = (address, at) => ["serve", "--workdir", `${at}`, "--store-id", `${at + 1}`, "--addr", address, "--join", all];
    const nodes = addresses.map((address, at) => spawn(program, serve(address, at), { cwd, stdio: "ignore" }));
    await sleep(1000);
    execFileSync(program, ["cluster", "init", "--cluster", all], { stdio: "ignore" });
    return nodes;
  },
  get: async (client, key) => (await call(client, "get", { keys: [key] })).rows[0].version,
  put: (client, key) => call(client, "commit", { id: randomUUID(), puts: [{ key, value: VALUE }] }),
  swap: async (client, key, version) =>
    (await call(client, "commit", { id: randomUUID(), ifKeys: [{ key, version }], puts: [{ key, value: VALUE }] })).committed,
  watch: (watcher, prefix) => watcher.watch({ range: { prefix: Buffer.from(`${prefix}/`) } }),
};

const etcd = {
  Client: KV,
  Watcher: Watch,
  async start(cwd, addresses) {
    const peers = (await freeAddresses(addresses.length)).map((address) => `http://${address}`);
    const members = peers.map((peer, at) => `${at}=${peer}`).join(",");
    const flags = (client, at) =>
      `--name ${at} --data-dir ${at} --initial-cluster ${members} --listen-peer-urls ${peers[at]} --initial-advertise-peer-urls ${peers[at]} --listen-client-urls ${client} --advertise-client-urls ${client}`;
    return addresses.map((address, at) => spawn(etcdProgram, flags(`http://${address}`, at).split(" "), { cwd, stdio: "ignore" }));
  },
  get: async (client, key) => (await call(client, "range", { key })).kvs[0].modRevision,
  put: (client, key) => call(client, "put", { key, value: VALUE }),
  swap: async (client, key, modRevision) =>
    (await call(client, "txn", { compare: [{ target: 2, key, modRevision }], success: [{ requestPut: { key, value: VALUE } }] })).succeeded,
  watch(watcher, prefix) {
    const stream = watcher.watch();
    stream.write({ createRequest: { key: Buffer.from(`${prefix}/`), value: Buffer.from(`${prefix}0`) } });
    return stream;
  },
};

/** The CPU time of all threads of the nodes, in microseconds. Threads that have ended no longer count. */
function cpuMicros(nodes) {
  const threads = nodes.flatMap(({ pid }) => readdirSync(`/proc/${pid}/task`).map((thread) => `/proc/${pid}/task/${thread}/schedstat`));
  return threads.reduce((sum, file) => sum + Number(readFileSync(file, "utf8").split(" ")[0]) / 1000, 0);
}

/** The nodes' CPU time for one `operation`. Each client has keys of its own, and calls the nodes in turn. */
async function costOf(nodes, clients, count, operation) {
  let done = 0;
  const before = cpuMicros(nodes);
  const end = performance.now() + LOAD_MS;
  const work = async (_, own) => {
    for (let turn = own; performance.now() < end; turn++, done++) {
      await operation(clients[turn % clients.length], keyOf(own + count * (turn % (KEYS / count))));
    }
  };
  await Promise.all(Array.from({ length: count }, work));
  return (cpuMicros(nodes) - before) / done;
}

async function confirmed(stream) {
  stream.on("error", (error) => error.code === grpc.status.CANCELLED || console.error(error.message));
  await once(stream, "data");
  return stream;
}

/** The median time from a write's reply to its event, over all pairs of a writer's and a watcher's node. */
async function watchDelay(system, clients, addresses) {
  const delays = [];
  for (const address of addresses) {
    const stream = await confirmed(system.watch(connect(system.Watcher, address), "watched"));
    for (let write = 0; write < 60; write++) {
      await sleep(20);
      const event = Promise.withResolvers();
      const listener = ({ events }) => events.length > 0 && event.resolve(performance.now());
      stream.on("data", listener);
      await system.put(clients[write % clients.length], Buffer.from("watched/key"));
      const replied = performance.now();
      delays.push(Math.max(0, (await event.promise) - replied));
      stream.off("data", listener);
    }
    stream.cancel();
  }
  return median(delays);
}

/** The nodes' CPU time in milliseconds a second. */
async function idleCost(nodes) {
  await sleep(3000);
  const before = cpuMicros(nodes);
  await sleep(IDLE_MS);
  return (cpuMicros(nodes) - before) / IDLE_MS;
}

async function measure(system, nodes, addresses) {
  const clients = addresses.map((address) => connect(system.Client, address));
  for (const client of clients) {
    while (!(await system.put(client, keyOf(0)).catch(() => false))) await sleep(200);
  }
  for (let first = 0; first < KEYS; first += 64) {
    await Promise.all(Array.from({ length: 64 }, (_, at) => system.put(clients[0], keyOf(first + at))));
  }
  // NoKV moves its leaders together in its first seconds.
  await sleep(5000);

  const modify = async (client, key) => {
    if (!(await system.swap(client, key, await system.get(client, key)))) throw new Error(`${key} has a second writer`);
  };
  const figures = new Map();
  for (const [count, who] of [[64, "64 clients"], [1, "one client"]]) {
    for (const [name, operation] of [["Get", system.get], ["Put", system.put], ["Read-modify-write", modify]]) {
      figures.set(`${name}, ${who}, servers' CPU µs`, await costOf(nodes, clients, count, operation));
    }
  }
  figures.set("From a write's reply to its event, median ms", await watchDelay(system, clients, addresses));

  const watchers = Array.from({ length: 12 }, (_, at) => connect(system.Watcher, addresses[at % addresses.length]));
  const watch = (_, at) => confirmed(system.watch(watchers[at % watchers.length], `idle${at}`));
  const streams = await Promise.all(Array.from({ length: WATCHERS }, watch));
  figures.set("1,000 idle watchers, servers' CPU ms a second", await idleCost(nodes));
  streams.forEach((stream) => stream.cancel());
  [...clients, ...watchers].forEach((client) => client.close());
  return figures;
}

async function round(system) {
  const dir = mkdtempSync(join(tmpdir(), "nokv-api-"));
  const addresses = await freeAddresses(3);
  const nodes = await system.start(dir, addresses);
  try {
    return await measure(system, nodes, addresses);
  } finally {
    await Promise.all(nodes.map((node) => node.kill("SIGKILL") && once(node, "exit")));
    rmSync(dir, { recursive: true });
  }
}

const rounds = [];
for (let count = 0; count < ROUNDS; count++) rounds.push([await round(nokv), await round(etcd)]);

const shown = (number) => Number(number.toPrecision(2)).toLocaleString("en");
console.log("| Workload | NoKV | etcd | NoKV's range | etcd's range |\n|---|---:|---:|---:|---:|");
for (const name of rounds[0][0].keys()) {
  const both = [0, 1].map((side) => rounds.map((figures) => figures[side].get(name)));
  const ranges = both.map((all) => `${shown(Math.min(...all))} to ${shown(Math.max(...all))}`);
  console.log(`| ${[name, ...both.map(median).map(shown), ...ranges].join(" | ")} |`);
}
process.exit();
