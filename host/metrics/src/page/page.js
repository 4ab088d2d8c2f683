// The status page of a running process. It polls `debug/vars`; a rate is the difference between two samples.
//
// 1. User data (keys, commands) is inserted as text, never as HTML.
// 2. `fill` changes only what differs, which preserves focus, selection and the position of a screen reader.
// 3. A statistic's unit and help come from its declaration in `statistics.json`, through `show` and `fact`.
"use strict";

const EVERY_MS = 2000;
const ANSWER_WITHIN_MS = 5000;
/** Points of a curve that are kept: five minutes. */
const POINTS_MAX = 150;
const SPAN_MS_MIN = 60_000;
/** Rows of the region table. */
const REGIONS_MAX = 20;
const SVG = "http://www.w3.org/2000/svg";

const state = {
  /** The declarations, as a tree in the shape of a sample. */
  statistics: null,
  /** The last sample and its time. */
  vars: null, at: 0,
  /** The error of the last poll, if it failed. */
  missed: null,
  /** Per process: its last counters and its chart points. */
  curves: new Map(),
  /** The selected cluster node, and the chart time under the pointer. */
  node: null, moment: null,
  paused: false,
};

// ---- Elements

const place = (id) => document.getElementById(id);
const h = (tag, attributes, ...children) => ({ tag, attributes: attributes ?? {}, children });

/** Updates the children of `parent` to match `wanted`. */
function fill(parent, ...wanted) {
  const nodes = wanted.flat(9).filter((node) => node !== null && node !== undefined && node !== false);
  while (parent.childNodes.length > nodes.length) parent.lastChild.remove();
  nodes.forEach((want, at) => {
    const old = parent.childNodes[at];
    const put = (node) => (old ? old.replaceWith(node) : parent.append(node));
    if (typeof want !== "object") {
      if (old?.nodeType !== Node.TEXT_NODE) put(document.createTextNode(want));
      else if (old.data !== String(want)) old.data = want;
      return;
    }
    let node = old;
    if (old?.localName !== want.tag) {
      node = document.createElementNS(want.tag === "svg" ? SVG : parent.namespaceURI, want.tag);
      put(node);
    }
    const attributes = Object.entries(want.attributes).filter(([, value]) => value !== null && value !== false);
    const names = new Set(attributes.map(([name]) => name));
    node.getAttributeNames().filter((name) => !names.has(name)).forEach((name) => node.removeAttribute(name));
    for (const [name, value] of attributes) {
      if (node.getAttribute(name) !== String(value)) node.setAttribute(name, value);
    }
    fill(node, want.children);
  });
}

const empty = (...text) => h("p", { class: "empty" }, text);
const key = (tone) => h("span", { class: `key ${tone}` });
const facts = (rows) => h("dl", { class: "facts" }, rows.filter(Boolean).map(([name, value, help]) =>
  h("div", { title: help ?? null }, h("dt", null, name), h("dd", null, value))));

/** A stacked bar with one colour per part. */
function bar(parts, whole, kind = "bar") {
  let x = 0;
  return h("svg", { class: kind, "aria-hidden": "true" }, parts.map(([tone, part]) => {
    const width = whole > 0 ? Math.min(100 - x, (100 * part) / whole) : 0;
    x += width;
    return h("rect", { class: tone, x: `${x - width}%`, width: `${width}%`, height: "100%" });
  }));
}

/** Rows of cells; the first cell names the row. */
function table(caption, titles, rows) {
  const attributes = (at) => ({ class: titles[at][1] ?? null });
  return h("table", null,
    caption && h("caption", null, caption),
    h("thead", null, h("tr", null, titles.map(([title], at) => h("th", { scope: "col", ...attributes(at) }, title)))),
    h("tbody", null, rows.map((row) => h("tr", null, row.map((cell, at) =>
      at === 0 ? h("th", { scope: "row", ...attributes(at) }, cell) : h("td", attributes(at), cell))))));
}

// ---- Numbers

const plain = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

const digits = (n) => (n >= 99.95 ? n.toFixed(0) : n >= 9.995 ? n.toFixed(1) : n.toFixed(2)).replace(/\.0+$/, "");
const count = (n) => (n > 0 && n < 10 ? digits(n) : n < 100_000 ? plain.format(n) : short.format(n));
const factor = (n) => (n > 0 ? `${digits(n)} ×` : "–");
const share = (n) => `${digits(100 * n)} %`;

function scaled(n, step, units) {
  let at = 0;
  while (n >= step * 0.9995 && at < units.length - 1) [n, at] = [n / step, at + 1];
  return `${at === 0 ? plain.format(n) : digits(n)} ${units[at]}`;
}
const bytes = (n) => scaled(n, 1024, ["B", "KiB", "MiB", "GiB", "TiB", "PiB"]);
const nanos = (n) => scaled(n, 1000, ["ns", "µs", "ms", "s"]);

function time(seconds) {
  const [size, unit] = [[86_400, "d"], [3600, "h"], [60, "min"]].find(([size]) => seconds >= size) ?? [1, "s"];
  return `${Math.floor(seconds / size)} ${unit}`;
}

const duration = (ns) => (ns === 0 || ns >= 60e9 ? time(ns / 1e9) : nanos(ns));

// ---- Statistics

const UNITS = {
  Count: count,
  Identifier: String,
  Bytes: bytes,
  BytesPerSecond: (n) => `${bytes(n)}/s`,
  Nanos: duration,
  Micros: (n) => duration(n * 1e3),
  Millis: (n) => duration(n * 1e6),
  Seconds: (n) => duration(n * 1e9),
  Share: share,
  Moment: (n) => (n === 0 ? "never" : `${time(Math.max(0, state.at / 1000 - n))} ago`),
};

/** The key under which an object of a sample has its declaration. */
const STATISTIC = Symbol("statistic");

/** The declaration of a part of a group, or of an element of a map. */
const partOf = (statistic, name) => (statistic?.is_map ? { ...statistic, is_map: false } : statistic?.parts[name]);
const statisticOf = (group, name) => partOf(group[STATISTIC], name);

/** Gives each object in `value` its declaration. */
function declare(value, statistic) {
  if (!statistic || value === null || typeof value !== "object") return;
  const isList = Array.isArray(value);
  value[STATISTIC] = statistic;
  for (const [name, part] of Object.entries(value)) declare(part, isList ? statistic : partOf(statistic, name));
}

/** The statistic `name` of `group`, or a `value` derived from it, in the statistic's unit. */
function show(group, name, value = group[name]) {
  if (typeof value === "boolean") return value ? "yes" : "no";
  return typeof value === "number" ? UNITS[statisticOf(group, name).unit](value) : "–";
}

/** A row for `facts`, with the help of a statistic. */
const fact = (label, group, name, text = show(group, name)) => [label, text, statisticOf(group, name).help];

/** Each declared number in `group`, except those in lists: its path, value and help, and its names in `INFO` and Prometheus. */
function statisticsOf(group, path) {
  return Object.entries(group).flatMap(([name, value]) => {
    const statistic = statisticOf(group, name);
    if (!statistic || value === null || Array.isArray(value) || typeof value === "string") return [];
    if (typeof value === "object") return statisticsOf(value, `${path}${name}.`);
    const { help, metric } = statistic;
    // INFO has one field for each key of a map.
    const info = statistic.info && statistic.info + (group[STATISTIC].is_map ? name : "");
    return [{ path: path + name, value: show(group, name), help, info, metric }];
  });
}

// ---- Curves

const COUNTERS = ["NoKV.Stats", "engine", "counters"];
const LATENCY = ["NoKV.Stats", "engine", "latency"];

/** A curve is the growth of the statistic `total` in `group`: per second, or divided by that of the statistic `per`. */
const CURVES = {
  commands: { name: "Redis commands", tone: "c", group: ["NoKV.Stats", "redis"], total: "commands_total" },
  reads: { name: "Storage reads", tone: "a", group: COUNTERS, total: "reads" },
  writes: { name: "Storage writes", tone: "b", group: COUNTERS, total: "writes" },
  command: { name: "Redis command", tone: "c", group: ["NoKV.Redis"], total: "busy_ns", per: "calls" },
  get: { name: "Read", tone: "a", group: [...LATENCY, "get"], total: "sum_ns", per: "count" },
  set: { name: "Write", tone: "b", group: [...LATENCY, "set"], total: "sum_ns", per: "count" },
};

const unitOf = ({ group, total }) => UNITS[[...group, total].reduce(partOf, state.statistics).unit];

/** Extracts the chart inputs: for each curve its total, and its divisor if it has one. */
function counters(vars) {
  return Object.fromEntries(Object.entries(CURVES).map(([name, { group, total, per }]) => {
    const values = group.reduce((parent, part) => parent?.[part], vars) ?? {};
    return [name, per ? [values[total], values[per]] : [values[total]]];
  }));
}

/** Adds a chart point for a sample. A pause or a restart leaves a gap in the curve. */
function note(id, vars, at) {
  const now = counters(vars);
  const pid = vars["NoKV.Process"]?.pid;
  const known = state.curves.get(id) ?? { points: [] };
  const seconds = (at - known.at) / 1000;
  const goes = known.pid === pid && seconds > 0 && seconds < (5 * EVERY_MS) / 1000;
  const point = { at };
  for (const name of Object.keys(now)) {
    const [grown, times] = now[name].map((n, i) => n - known.now?.[name][i]);
    const rate = times === undefined ? grown / seconds : grown / times;
    point[name] = goes && grown >= 0 && Number.isFinite(rate) ? rate : null;
  }
  const points = known.pid === undefined ? [] : [...known.points, point].slice(-POINTS_MAX);
  state.curves.set(id, { points, now, pid, at });
}

/** The least of 1, 2, 5, 10, ... that is not below `n`. */
function rounded(n) {
  const power = 10 ** Math.floor(Math.log10(n));
  return [1, 2, 5, 10].map((step) => step * power).find((step) => step >= n * 0.9999);
}

/** Names and values now, or at the moment that the pointer shows; below them the curves. */
function chart(id, title, curves) {
  const drawn = curves.map(({ name, points, of }) =>
    ({ ...CURVES[name], unit: unitOf(CURVES[name]), name: CURVES[name].name + (of ?? ""), points: points.map((p) => [p.at, p[name]]) }));
  const values = drawn.flatMap(({ points }) => points.map(([, y]) => y)).filter((y) => y !== null);
  const end = state.at;
  const start = Math.min(end - SPAN_MS_MIN, ...drawn.map(({ points }) => points[0]?.[0] ?? end));
  const moment = state.moment === null ? null : start + state.moment * (end - start);
  const near = (points) => {
    const known = points.filter(([, y]) => y !== null);
    return moment === null
      ? points.at(-1) ?? [end, null]
      : known.reduce((best, p) => (Math.abs(p[0] - moment) < Math.abs(best[0] - moment) ? p : best), known[0] ?? [end, null]);
  };
  fill(place(id), h("ul", { class: "legend" }, drawn.map(({ name, tone, unit, points }) => {
    const [, y] = near(points);
    return h("li", null, key(tone), name, h("b", null, y === null ? "–" : unit(y)));
  })));

  const box = place(`${id}-chart`);
  const [width, height, left, bottom] = [box.clientWidth, box.clientHeight, 52, 18];
  const { unit, per } = drawn[0];
  const top = rounded(Math.max(...values, per ? 1000 : 10));
  const x = (at) => left + ((at - start) / (end - start)) * (width - left - 4);
  const y = (value) => 8 + (1 - value / top) * (height - bottom - 8);
  const text = (x, y, anchor, ...text) => h("text", { x, y, "text-anchor": anchor }, text);
  const said = drawn.map(({ name, unit, points }) => {
    const known = points.map(([, y]) => y).filter((y) => y !== null);
    return known.length ? `${name}: now ${unit(known.at(-1))}, at most ${unit(Math.max(...known))}.` : `${name}: not known yet.`;
  });
  const ago = (end - start) / 1000;
  fill(box, h("svg", { role: "img", "aria-label": `${title}, last ${time(ago)}. ${said.join(" ")}` },
    [0, top / 2, top].map((value) => [
      h("line", { class: "grid", x1: left, x2: width, y1: y(value), y2: y(value) }),
      text(left - 8, y(value) + 4, "end", value === 0 ? 0 : unit(value)),
    ]),
    text(left, height - 3, "start", `${time(ago)} ago`),
    text(width - 4, height - 3, "end", "now"),
    drawn.map(({ tone, points }, curve) => pieces(points).map((piece) => {
      const line = piece.map(([at, value]) => `${x(at).toFixed(1)},${y(value).toFixed(1)}`).join("L");
      const [from, to] = [piece[0][0], piece.at(-1)[0]].map((at) => x(at).toFixed(1));
      return [curve === 0 && h("path", { class: `area ${tone}`, d: `M${from},${y(0)}L${line}L${to},${y(0)}Z` }),
        h("path", { class: `curve ${tone}`, d: `M${line}${piece.length === 1 ? "h.1" : ""}` })];
    })),
    moment !== null && h("line", { class: "at", x1: x(moment), x2: x(moment), y1: 8, y2: height - bottom }),
  ));
}

/** Splits the points into runs without gaps. */
function pieces(points) {
  const found = [[]];
  for (const point of points) {
    if (point[1] !== null) found.at(-1).push(point);
    else if (found.at(-1).length) found.push([]);
  }
  return found.filter((piece) => piece.length);
}

// ---- Cards

const SEVERITIES = {
  failed: ["bad", "Failed"], unavailable: ["bad", "Unavailable"], unready: ["bad", "Not ready"], unhealthy: ["bad", "Unhealthy"],
  degraded: ["warn", "Degraded"], warning: ["warn", "Warning"],
};

/** The conditions of the process and its cluster, one for each cause, the worst first. */
function causes(vars) {
  const own = vars["NoKV.Health"]?.conditions ?? [];
  const { outage = null, conditions = [], implied = [] } = vars["NoKV.Cluster"] ?? {};
  // A node reports its own conditions to the cluster too, after its name.
  const isNew = ({ name, cause }) => !own.some((known) => known.name === name && cause.endsWith(known.cause));
  // The cluster's view of the links leaves out the nodes that are down.
  const isOwnCause = ({ name }) => name !== "outage" && name !== "heartbeats";
  const order = Object.keys(SEVERITIES);
  return [...(outage ? [{ ...outage, severity: "unavailable" }] : []), ...own.filter(isOwnCause), ...conditions.filter(isNew)]
    .filter(({ name }) => !implied.includes(name))
    .sort((a, b) => order.indexOf(a.severity) - order.indexOf(b.severity));
}

/** A tone and a line for each thing that is wrong; or one line that all is well. */
function health() {
  const { vars, missed, paused } = state;
  // The text stays the same while nothing changes: a screen reader says it again whenever it does.
  const from = vars ? ` These numbers are from ${new Date(state.at).toLocaleTimeString("en-GB")}.` : "";
  const pause = paused ? [["wait", `Paused.${from}`]] : [];
  if (missed) return [["bad", missed + (paused ? "" : from)], ...pause];
  if (!vars) return paused ? pause : [["wait", "Connecting to the server"]];

  const { hindrance: transientError, read_only } = vars["NoKV.Health"] ?? {};
  const lines = causes(vars).map(({ severity, cause, action }) => [SEVERITIES[severity][0], `${SEVERITIES[severity][1]}: ${cause}. Next: ${action}`]);
  if (lines.length || paused) return [...lines, ...pause];
  // A process without a database may know of a node's error before the node reports it as a condition.
  if (transientError && !vars["NoKV.Stats"].engine) return [["warn", `Degraded: ${transientError}. Next: run nokv cluster status`]];
  const cluster = vars["NoKV.Cluster"];
  return [["good", `Healthy${cluster ? `: all ${cluster.nodes.length} nodes answer` : ""}${read_only ? ", opened read-only" : ""}`]];
}

function backup(backup, cluster) {
  if (!backup && cluster && !cluster.knows_backups) return empty("The state of a backup is not known until the cluster is available.");
  if (!backup && cluster) return empty("No continuous backup runs. Start ", h("code", null, "nokv cluster backup --follow DIR --cluster HOST:PORT"), ".");
  if (!backup) return empty("No continuous backup runs. Set ", h("code", null, "nokv-backup"), " in the configuration, and restart the server.");

  const states = { ok: ["good", "working"], starting: ["warn", "starting"], standby: ["good", "left to the master"], err: ["bad", "failing"] };
  const [tone, text] = states[backup.status];
  const isOld = cluster && !cluster.knows_backups;
  const age = backup.age_seconds === null ? "none yet" : `${show(backup, "age_seconds")} ago`;
  return [
    facts([[isOld ? "Last known state" : "State", h("span", { class: "badge", "data-state": isOld && tone === "good" ? "warn" : tone }, text)]]),
    backup.status !== "standby" && facts([fact(`Last moment that ${isOld ? "is known to be restorable" : "can be restored"}`, backup, "age_seconds", age)]),
  ];
}

function cluster({ nodes, regions, tolerated_failures: spare, may_stop, own_node: own }, shown) {
  const badge = (tone, text) => h("span", { class: "badge", "data-state": tone }, text);
  const condition = ({ is_up, behind, state }) =>
    (!is_up ? badge("bad", "down") : behind ? badge("warn", "catching up") : state === "good" ? badge("good", "up") : badge("warn", state));
  fill(place("tolerance"), `${spare} more ${spare === 1 ? "node" : "nodes"} may fail. `,
    may_stop.length ? `May be stopped now, one at a time: ${may_stop.join(", ")}.` : "No node may be stopped now.");
  fill(place("nodes"), nodes.map((node) => {
    const { engine } = node.vars?.["NoKV.Stats"] ?? {};
    const { writes } = state.curves.get(node.id)?.points.at(-1) ?? {};
    return h("button", { type: "button", class: "node", "data-node": node.id, disabled: !node.vars && "", "aria-pressed": node.vars ? node.id === shown : null },
      h("strong", null, `Node ${node.id}`, condition(node)),
      h("span", { class: "quiet" }, node.addr, node.id === own && " (this node)"),
      h("span", null, node.is_up ? `Leads ${node.leads.length} of ${node.regions.length} regions` : `Does not answer: ${node.why_down}`),
      engine && h("span", { class: "quiet" }, `${writes == null ? "–" : count(writes)} writes/s, ${show(engine.space, "table_bytes", disk(engine.space))}`));
  }));
  const border = (text, otherwise) => (text ? h("code", null, name({ key: text })) : otherwise);
  const urgent = (region) => Number(!region.leader) * 2 + Number(region.behind.length > 0);
  const busiest = [...regions].sort((a, b) => urgent(b) - urgent(a) || b.commands_per_second - a.commands_per_second).slice(0, REGIONS_MAX);
  const caption = regions.length > busiest.length && `${busiest.length} of ${count(regions.length)} regions: those with a problem, then the busiest`;
  const titles = [["Region"], ["Keys", "left wrap"], ["Nodes"], ["Leader"], ["Commands/s", "narrow-off"], ["Lag", "narrow-off"]];
  fill(place("regions"), regions.length === 0 ? empty("No region is known.") :
    table(caption, titles, busiest.map((region) => [
      region.id,
      region.id === 1 ? "control region: timestamps and region metadata" :
        region.start === undefined ? h("span", { class: "quiet" }, "see nokv cluster regions") :
        !region.start && !region.end ? "all" : [border(region.start, "first"), " to ", border(region.end, "last")],
      region.nodes.join(", "),
      region.leader ? `node ${region.leader}` : badge("bad", "none"),
      count(region.commands_per_second),
      region.behind.length ? badge("warn", `node ${region.behind.join(", ")}${region.lag ? `: ${count(region.lag)} entries` : ""}`) : "–",
    ])));
}

/** Compares the nodes' latencies and events, and lists the most requested keys. */
function activity({ nodes, busy_keys }) {
  const timings = { sync: "Log sync", commit: "Raft commit", apply: "Apply", read: "Read", write: "Write",
    transaction: "Transaction step", redis: "Redis batch", timestamp: "Timestamp" };
  const events = { election: "Elections", conflict: "Write conflicts", locked: "Met a lock", busy: "Refused as busy", timeout: "Timeouts" };
  const compare = (title, names, cell) => nodes.some((node) => node.recent) &&
    table(null, [[title, "wrap"], ...nodes.map(({ id }) => [`node ${id}`, "wrap"])], Object.entries(names).map(([id, name]) =>
      [name, ...nodes.map(({ recent }) => (recent ? cell(recent, id) : "–"))]));
  return [
    compare("Latency, p99", timings, ({ latency }, id) => (latency[id] ? show(latency[id], "p99_ns") : "–")),
    compare("Events", events, (recent, id) => count(recent.events[id] ?? 0)),
    !busy_keys ? empty("Keys are shown only with the option ", h("code", null, "hot_ring_enabled"), ", or by ", h("code", null, "nokv top --cluster"), ".") :
    busy_keys.length === 0 ? empty("No key is busy.") :
      table(null, [["Busiest keys", "wrap"], ["region"], ["accesses/s"]], busy_keys.map((busy) =>
        [h("code", null, name(busy)), busy.region, count(busy.per_second)])),
  ].map((part) => h("div", null, part));
}

const called = (command) => command.toUpperCase().replace("|", " ");

function commands({ top }) {
  if (!top.length) return empty("No client has sent a command yet.");
  return table(null, [["Redis command"], ["calls"], ["p50"], ["p99"]], top.slice(0, 5).map((times) =>
    [h("code", null, called(times.command)), ...["calls", "p50_ns", "p99_ns"].map((name) => show(times, name))]));
}

function percentiles(latency) {
  const names = { get: "Read", set: "Write", scan_step: "Scan step", sync: "Sync", flush: "Flush" };
  const rows = Object.entries(names).filter(([id]) => latency?.[id]?.count > 0).map(([id, title]) =>
    [title, ...["p50_ns", "p99_ns", "max_ns"].map((name) => show(latency[id], name))]);
  if (!rows.length) return empty("Nothing was read or written yet.");
  return table(null, [["Since the start"], ["p50"], ["p99"], ["max"]], rows);
}

const disk = (space) => space.table_bytes + space.value_log_bytes + space.wal_bytes;
const sum = (list, name) => list.reduce((total, item) => total + item[name], 0);

function space(stats, isCluster) {
  const { space, levels, value_log_segments: segments } = stats.engine;
  const size = (value) => show(space, "table_bytes", value);
  const dead = sum(segments, "dead_bytes") + sum(segments, "expired_bytes");
  // Only large values go to the value log. Without any, "live 0 B" would read as a loss of data.
  const valueLog = [["c", "Value log, live", space.value_log_bytes - dead], ["d", "Value log, dead", dead]];
  const parts = [["a", "Tables", space.table_bytes], ...valueLog.filter(([, , part]) => part > 0), ["b", "Write-ahead log", space.wal_bytes]];
  const filled = levels.map((level, at) => ({ ...stats.lsm.levels?.[at], ...level }))
    .map((level) => ({ ...level, tables: (level.tables ?? 0) + (level.ingest_tables ?? 0), size: (level.size_bytes ?? 0) + (level.ingest_size_bytes ?? 0) }))
    .filter((level) => level.tables > 0);
  const largest = Math.max(...filled.map((level) => level.size));
  return [
    h("p", { class: "legend" }, h("b", null, size(disk(space)))),
    bar(parts.map(([tone, , part]) => [tone, part]), disk(space), "bar total"),
    h("ul", { class: "legend small" }, parts.map(([tone, name, part]) => h("li", null, key(tone), `${name} `, h("b", null, size(part))))),
    filled.length === 0 ? empty("No tables yet: all data is in the write-ahead log and in memory.") :
      table(null, [["Level"], ["tables"], ["live"], ["dead"], ["", "bars narrow-off"]], filled.map((level) => {
        const gone = level.dead_bytes + level.expired_bytes;
        return [level.level, count(level.tables), show(level, "live_bytes"), show(level, "dead_bytes", gone),
          bar([["a", level.size - gone], ["d", gone]], largest)];
      })),
    facts([
      fact("Entries, old versions included", stats, "entries"),
      // A node's writes are counted where its cluster evaluates them.
      !isCluster && fact("Write amplification", space, "write_amplification", factor(space.write_amplification)),
      fact("Space amplification", space, "space_amplification", factor(space.space_amplification)),
    ]),
  ];
}

function replication(own) {
  const { role, master, replicas } = own;
  const links = { up: ["good", "up"], syncing: ["warn", "full sync"], down: ["bad", "down"] };
  const [tone, link] = links[master?.link] ?? [];
  return [
    facts([
      ["Role", role],
      master && ["Master", h("code", null, `${name({ key: master.host })}:${master.port}`)],
      master && ["Link", h("span", { class: "badge", "data-state": tone }, link)],
    ]),
    facts([
      master && fact("Last heard from the master", master, "silent_seconds", master.silent_seconds === null ? "never" : `${show(master, "silent_seconds")} ago`),
      master?.link === "up" && fact("Received, not yet applied", master, "unapplied_bytes"),
      (!master || replicas > 0) && fact("Replicas", own, "replicas"),
      replicas > 0 && fact("Lag of the slowest replica", own, "replica_lag_seconds", `${show(own, "replica_lag_seconds")}, ${show(own, "replica_lag_bytes")}`),
    ]),
  ];
}

function keyspace(own) {
  const { hits, misses, maxmemory_bytes: limit, maxmemory_used_bytes: used } = own;
  const use = `${show(own, "maxmemory_used_bytes")} of ${show(own, "maxmemory_bytes")}${used === null ? "" : ` (${share(used / limit)})`}`;
  return [
    facts([
      fact("Keys", own, "keys"),
      fact("Hits", own, "hits", show(own, "hits") + (hits > 0 ? ` (${share(hits / (hits + misses))})` : "")),
      fact("Misses", own, "misses"),
    ]),
    facts([
      fact("Use of maxmemory", own, "maxmemory_used_bytes", limit > 0 ? use : "no limit"),
      fact("Expired", own, "expired"),
      fact("Evicted", own, "evicted"),
    ]),
  ];
}

function hot({ read_keys, write_keys, read_ring, write_ring }, countsLookups) {
  if (!read_ring && !write_ring) {
    return empty("Hot keys are not counted: start with ", h("code", null, "hot_ring_enabled = true"), " in a .toml file. Name that file with ",
      h("code", null, "--config"), ", or with ", h("code", null, "nokv-options"), " in a redis.conf.");
  }
  // The other families of a Redis server hold its own rows, such as one for each time at which a key expires.
  const isOfClient = ({ cf }) => cf === "redis.keys" || !cf?.startsWith("redis.");
  const list = (title, rows, tone, none) => {
    const keys = rows?.filter(isOfClient);
    if (!keys?.length) return h("div", null, h("h3", null, title), empty(none));
    const most = keys[0].count;
    return table(null, [[title, "wrap"], ["accesses"], ["", "bars"]], keys.slice(0, 8).map((hot) =>
      [h("code", null, name(hot)), count(hot.count), bar([[tone, hot.count]], most)]));
  };
  return h("div", { class: "pair" },
    list(countsLookups ? "Most looked up, also by writes" : "Most read", read_keys, "a", "No key was read recently."),
    list("Most written", write_keys, "b", "No key was written recently."));
}

const KEY_BYTES_MAX = 80;
const escaped = (hex) => hex.replace(/../g, "\\x$&");

/** The text of hexadecimal bytes. Those that are not UTF-8 become `\xff`, as in the server's own texts. */
function decoded(hex) {
  return hex.replace(/[cd].[89ab].|e.(?:[89ab].){2}|f.(?:[89ab].){3}|../g, (character) => {
    try {
      return decodeURIComponent(character.replace(/../g, "%$&"));
    } catch {
      return escaped(character);
    }
  });
}

/** The one spelling of a key: after its database or family, with invisible characters as `\x09`, and cut between characters. */
function name({ key, key_hex, cf }) {
  let text = key ?? decoded(key_hex);
  if (cf === "redis.keys") {
    const space = text.charCodeAt(0);
    const db = state.vars["NoKV.Redis"]?.keyspace?.spaces.indexOf(space) ?? space;
    text = `${db === 0 ? "" : `db ${db}: `}${text.slice(1)}`;
  } else if (cf) {
    text = `${cf}: ${text}`;
  }

  const utf8 = (text) => new TextEncoder().encode(text);
  const hex = (text) => Array.from(utf8(text), (byte) => byte.toString(16).padStart(2, "0")).join("");
  let [shown, length] = ["", 0];
  for (const { segment } of new Intl.Segmenter().segment(text)) {
    length += utf8(segment).length;
    if (length > KEY_BYTES_MAX) return `${shown}…`;
    // An emoji may hold invisible joiners.
    shown += /^\p{Extended_Pictographic}/u.test(segment) ? segment : segment.replace(/\p{C}/gu, (sign) => escaped(hex(sign)));
  }
  return shown || "(empty)";
}

function slowest(redis) {
  if (!redis) return empty("The slow log needs a Redis server, such as ", h("code", null, "nokv redis"), ". This process runs none.");
  const { slow_from_micros, slow } = redis;
  const setting = h("code", null, "CONFIG SET slowlog-log-slower-than 1000");
  if (slow_from_micros === null) return empty("The slow log is disabled. To log commands of 1 ms or more: ", setting, ".");
  const limit = show(redis, "slow_from_micros");
  if (!slow.length) return empty(`No command took ${limit} or longer. To set the threshold to 1 ms: `, setting, ".");
  return [table(null, [["Command and keys", "wrap"], ["took"], ["when"]], slow.slice(0, 8).map((command) => [
    [h("code", null, [called(command.command), ...command.keys.map((key) => name({ key }))].join(" ")),
      command.hidden > 0 && h("span", { class: "quiet" }, ` +${command.hidden}`)],
    show(command, "micros"), show(command, "at_unix")])),
  h("p", { class: "quiet" }, `Commands that took ${limit} or longer. Values are left out, and keys unless hot_ring_enabled is set (+1: one argument); `, h("code", null, "SLOWLOG GET"), " shows them.")];
}

function work({ compaction, engine, flush, redis }, process) {
  const { memory, pins: { list: pins }, stall } = engine;
  const writers = { none: "not slowed down", slow: "slowed down", stop: "wait" }[stall.state] ?? "–";
  const use = (label, group, used, budget) => fact(label, group, used, `${show(group, used)} of ${show(group, budget)}`);
  const hits = engine.cache.l0_hits + engine.cache.l1_hits;
  const lookups = hits + engine.cache.l0_misses + engine.cache.l1_misses;
  return facts([
    process.memory_budget_bytes && use("Memory of the process", process, "heap_bytes", "memory_budget_bytes"),
    use("Engine caches and memtables", memory, "used_bytes", "budget_bytes"),
    ["Block cache hits", lookups > 0 ? share(hits / lookups) : "no lookups yet", "The share of the lookups in tables that found their block in the cache, since the start."],
    fact("Writers", stall, "state", writers),
    fact("Pending flushes", flush, "pending"),
    fact("Compactions", compaction, "runs", `${show(compaction, "runs")} done, ${show(stall, "debt_bytes")} of debt`),
    fact("Open snapshots and iterators", engine.pins, "list", pins.length ? `${count(pins.length)}, the oldest for ${show(pins[0], "age_ms")}` : "none"),
    redis?.connections_accepted > 0 && fact("Redis clients", redis, "connections_active"),
  ]);
}

/** The paths of the statistics that say something only on a node of a cluster. */
const OF_NODES = /raft|typed_record|^region\.|^transport\./;

/** The declared statistics of this process that have all words of `filter`. The engine's are those of the selected node. */
function all(vars, shown, of, filter) {
  const words = filter.toLowerCase().split(/\s+/);
  const applies = ({ path }) => vars["NoKV.Cluster"] || !OF_NODES.test(path);
  const matches = ({ path, help, info, metric }) => words.every((word) => [path, help, info, metric].join(" ").toLowerCase().includes(word));
  const groups = [
    ["Redis server", vars["NoKV.Redis"]], ["Backup", vars["NoKV.Backup"]], ["Process", vars["NoKV.Process"]],
    [of("Statistics"), shown["NoKV.Stats"]],
  ];
  const tables = groups.flatMap(([title, group]) => {
    const rows = statisticsOf(group ?? {}, "").filter(applies).filter(matches).map(({ path, value, help, info }) =>
      [[h("code", null, path), h("p", { class: "quiet" }, help, info && ` INFO: ${info}`)], value]);
    return rows.length ? [table(null, [[title, "wrap"], ["value"]], rows)] : [];
  });
  return tables.length ? tables : empty("No figure matches. Further figures, such as those of a whole cluster, are in the ", h("a", { href: "metrics" }, "metrics"),
    vars["NoKV.Redis"] && [" and in the reply of ", h("code", null, "INFO everything")], ".");
}

/** What this process is, for the heading. */
function title(vars) {
  const cluster = vars["NoKV.Cluster"];
  if (!cluster) return "NoKV";
  if (vars["NoKV.Stats"].engine) return cluster.own_node ? `NoKV node ${cluster.own_node}` : "NoKV node";
  // Only the process that has started the nodes knows their process ids.
  return cluster.nodes.some(({ pid }) => pid) ? "NoKV cluster" : vars["NoKV.Redis"] ? "NoKV gateway" : "NoKV client";
}

/** Shows the state. */
function render() {
  const lines = health();
  const [[tone]] = lines;
  place("health").dataset.state = tone;
  fill(place("health"), lines.map(([tone, said]) => h("p", { class: "health", "data-state": tone }, said)));
  fill(place("pause"), state.paused ? "Resume" : "Pause");
  const { vars } = state;
  document.title = { good: "", wait: "", warn: "! ", bad: "✕ " }[tone] + (vars ? title(vars) : "NoKV");
  if (!vars) return;
  const about = vars["NoKV.Process"];
  const nodes = vars["NoKV.Cluster"]?.nodes ?? [];
  const node = nodes.find((node) => node.id === state.node && node.vars) ?? nodes.find((node) => node.vars);
  const shown = node?.vars ?? vars;
  const stats = shown["NoKV.Stats"];
  const of = (title) => (node ? `${title} of node ${node.id}` : title);
  fill(place("name"), title(vars));
  fill(place("about"), `${about.work_dir}, version ${about.version}, process ${about.pid}, up ${show(about, "served_ms")}`);
  place("cluster").hidden = place("activity").hidden = nodes.length === 0;
  if (vars["NoKV.Cluster"]) {
    cluster(vars["NoKV.Cluster"], node?.id);
    fill(place("stages"), activity(vars["NoKV.Cluster"]));
  }

  const own = state.curves.get("own").points;
  const chosen = node ? state.curves.get(node.id).points : own;
  const redis = vars["NoKV.Redis"];
  place("replication").hidden = !redis?.replication;
  fill(place("links"), redis?.replication && replication(redis.replication));
  place("keyspace").hidden = !redis?.keyspace;
  fill(place("keys"), redis?.keyspace && keyspace(redis.keyspace));
  place("backup").hidden = !redis && !vars["NoKV.Cluster"];
  fill(place("copies"), backup(vars["NoKV.Backup"], vars["NoKV.Cluster"]));
  place("rows").hidden = !redis;
  const curves = (front, ...names) => [
    ...(redis ? [{ name: front, points: own }] : []),
    ...names.map((name) => ({ name, points: chosen, of: node && `, node ${node.id}` })),
  ];
  chart("load", "Operations per second", curves("commands", "reads", "writes"));
  fill(place("commands"), redis && commands(redis));
  fill(place("slow"), slowest(redis));
  // The writes of a cluster reach its nodes in batches that nobody waits for.
  chart("latency", "Latency", vars["NoKV.Cluster"] ? curves("command", "get") : curves("command", "get", "set"));
  const titles = { space: "Space on disk", hot: "Hot keys", work: "Memory and background work" };
  Object.entries(titles).forEach(([id, title]) => fill(place(`${id}-title`), of(title)));
  const none = title(vars) === "NoKV cluster" ? empty("No node reports statistics.") :
    empty("This process stores no data. Each node shows these figures on its own page, at its ", h("code", null, "--metrics-addr"), ".");
  fill(place("percentiles"), stats.engine ? percentiles(stats.engine.latency) : none);
  fill(place("space"), stats.engine ? space(stats, vars["NoKV.Cluster"]) : none);
  // A standalone server counts in the engine, where a Redis write first reads its key.
  const countsLookups = redis && !vars["NoKV.Cluster"];
  const hotKeys = stats.engine && (node?.hot ?? vars["NoKV.Cluster"]?.hot ?? stats.hot);
  fill(place("hot"), stats.engine ? hot(hotKeys, countsLookups) : none);
  // A cluster always counts its busiest keys, in a card of their own.
  place("hot").parentElement.hidden = Boolean(vars["NoKV.Cluster"]) && !hotKeys?.read_ring && !hotKeys?.write_ring;
  fill(place("work"), stats.engine ? work(stats, shown["NoKV.Process"] ?? {}) : none);
  fill(place("statistics"), place("all").open && all(vars, shown, of, place("filter").value));
}

// ---- Polling

const get = (path) => fetch(path, { cache: "no-store", signal: AbortSignal.timeout(ANSWER_WITHIN_MS) });

/** Gives a sample and those of its nodes their declarations. */
function declareSample(vars) {
  declare(vars, state.statistics);
  for (const node of vars["NoKV.Cluster"]?.nodes ?? []) {
    declare(node.vars, state.statistics);
    // A node's recent latencies have the parts of the engine's.
    declare(node.recent?.latency, LATENCY.reduce(partOf, state.statistics));
  }
}

async function ask() {
  try {
    const answer = await get("debug/vars");
    if (!answer.ok) {
      state.missed = `The server says: ${(await answer.text()).trim()}.`;
      return;
    }
    const vars = await answer.json();
    // A server that was restarted may be another version.
    if (vars["NoKV.Process"].version !== state.vars?.["NoKV.Process"].version) {
      state.statistics = await (await get("statistics.json")).json();
    }
    declareSample(vars);
    Object.assign(state, { vars, at: Date.now(), missed: null });
    note("own", vars, state.at);
    vars["NoKV.Cluster"]?.nodes.filter((node) => node.vars).forEach((node) => note(node.id, node.vars, state.at));
  } catch {
    state.missed = "The server does not answer: check that its process runs.";
  }
}

async function watch() {
  try {
    if (!state.paused && !document.hidden) {
      await ask();
      render();
    }
  } finally {
    setTimeout(watch, EVERY_MS);
  }
}

place("pause").addEventListener("click", () => {
  state.paused = !state.paused;
  render();
  if (!state.paused) ask().then(render);
});
place("nodes").addEventListener("click", ({ target }) => {
  state.node = Number(target.closest("[data-node]")?.dataset.node ?? state.node);
  render();
});
for (const box of document.querySelectorAll(".chart")) {
  box.addEventListener("pointermove", ({ clientX }) => {
    const { left, width } = box.getBoundingClientRect();
    state.moment = Math.min(1, Math.max(0, (clientX - left - 52) / (width - 56)));
    render();
  });
  box.addEventListener("pointerleave", () => {
    state.moment = null;
    render();
  });
}
place("all").addEventListener("toggle", render);
place("filter").addEventListener("input", render);
addEventListener("resize", render);
render();
watch();
