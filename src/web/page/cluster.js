// Shows the current state: an overview of all clusters, and one cluster with its ring and nodes.

import { activityCards } from "./activity.js";
import { follow } from "./api.js";
import { adviceLinks, formAddress } from "./commands.js";
import { card, colour, dot, html, link, show, table } from "./dom.js";
import { ringView } from "./ring.js";
import { actions, applicationsCard, backupsCard } from "./services.js";
import { bytes, count, duration, language, latency, say } from "./words.js";

const PAUSE_MS = 600;
const WORST_FIRST = ["error", "unknown", "degraded", "stopped", "maintenance", "merging", "running"];

/** @type {(state: string) => HTMLElement} */
export const badge = (state) => html("span", { class: "badge", "data-state": state }, say(state));

/** @type {(name: string) => HTMLElement} */
export const tabs = (name) =>
  html(
    "nav",
    {},
    html("h1", {}, name),
    link(`#/cluster/${name}`, say("Now")),
    [900, 10800, 86400].map((seconds) =>
      link(`#/past/${name}/${seconds}`, say("last {}", duration(seconds))),
    ),
    link(`#/form/logs/${name}`, say("Logs")),
    link(`#/operations/${name}`, say("Operations")),
  );

/** @type {(trouble: Trouble) => HTMLElement} */
const troubleLine = ({ severity, subject, what, since_s, advice }) =>
  html(
    "li",
    {},
    badge(severity),
    " ",
    subject && html("b", {}, `${subject}: `),
    what,
    since_s !== undefined && ` (${duration(since_s)})`,
    advice && [html("code", {}, advice), adviceLinks(advice)],
  );

/** @type {(merge: Merge) => HTMLElement} */
const mergeLine = (merge) =>
  html(
    "label",
    {},
    say(
      "Data moves: {} of {} tablets done, {} left",
      merge.tablets_done,
      merge.tablets,
      bytes(merge.bytes - merge.bytes_done),
    ),
    merge.seconds_left !== undefined && ` (${duration(merge.seconds_left)})`,
    html("progress", { value: merge.bytes_done || merge.tablets_done, max: merge.bytes || merge.tablets }),
  );

/** @type {(cluster: Cluster) => Content} */
const health = ({ verdict, tolerates, troubles, merge }) => [
  html("p", {}, language === "en" || tolerates == null ? verdict : say("tolerates {}", tolerates)),
  html("ul", { class: "troubles" }, troubles.map(troubleLine)),
  merge && mergeLine(merge),
];

/** @type {(name: string, cluster?: Cluster) => HTMLElement} */
const summary = (name, cluster) => {
  const title = [link(`#/cluster/${name}`, name), " ", badge(cluster?.state ?? "asking")];
  if (!cluster) return card(title);
  /** @type {(nodes: { state: string }[], ...states: string[]) => string} */
  const share = (nodes, ...states) =>
    `${nodes.filter((node) => states.includes(node.state)).length} / ${nodes.length}`;
  /** @type {(rate: "reads_per_s" | "writes_per_s") => string} */
  const sum = (rate) => count(cluster.servers.reduce((all, server) => all + (server[rate] ?? 0), 0));
  const figures = [
    ["Servers", share(cluster.servers, "running")],
    // A slave is degraded as soon as one server is down, but it keeps serving.
    ["Slaves", share(cluster.slaves, "running", "degraded")],
    ["Reads/s", sum("reads_per_s")],
    ["Writes/s", sum("writes_per_s")],
    ["Data", bytes(cluster.tablets.reduce((all, tablet) => all + tablet.bytes, 0))],
  ];
  return card(
    title,
    health(cluster),
    html(
      "dl",
      {},
      figures.map(([what, value]) => html("div", {}, html("dt", {}, say(what)), html("dd", {}, value))),
    ),
  );
};

/** @type {(signal: AbortSignal) => HTMLElement} */
export const overview = (signal) => {
  const place = html("div");
  /** @type {Map<string, { gone: AbortController, cluster?: Cluster }>} */
  const all = new Map();
  /** @type {(cluster?: Cluster) => number} */
  const rank = (cluster) => WORST_FIRST.indexOf(cluster?.state ?? "") - (cluster?.troubles.length ? 0.5 : 0);
  const draw = () =>
    show(
      place,
      html("h1", {}, say("Clusters")),
      [...all]
        .sort((a, b) => rank(a[1].cluster) - rank(b[1].cluster))
        .map(([name, it]) => summary(name, it.cluster)),
      html(
        "nav",
        {},
        link("#/form/register host", say("Register hosts")),
        link("#/form/launch cluster", say("Launch a cluster")),
      ),
    );
  follow("inventory", 2000, signal, (/** @type {Inventory} */ { clusters }) => {
    for (const [name, { gone }] of all) if (!clusters.includes(name) && all.delete(name)) gone.abort();
    for (const name of clusters.filter((name) => !all.has(name))) {
      const gone = new AbortController();
      all.set(name, { gone });
      follow(
        `cluster/${name}`,
        PAUSE_MS,
        AbortSignal.any([signal, gone.signal]),
        (/** @type {Cluster} */ it) => {
          all.set(name, { gone, cluster: it });
          draw();
        },
      );
    }
    draw();
  });
  return place;
};

/** @type {(names: string) => string[]} */
const head = (names) => names.split(",").map((name) => say(name));

/** @type {(server: Server) => Content} */
const named = ({ number }) => [dot(colour(number)), `No.${number}`];

/** @type {(cluster: string, server: Server) => HTMLElement} */
const serverActions = (cluster, { number, state }) => {
  const own = { "--no": `${number}` };
  return actions(cluster, [
    ["Logs", "logs", own],
    ["Restart", "restart cluster --rolling", own],
    state === "stopped" ? ["Start", "start cluster", own] : ["Stop", "stop cluster", own],
    ["Replace", "replace", own],
  ]);
};

/** @type {(cluster: Cluster) => Content} */
const nodes = ({ name, servers, slaves }) => [
  card(
    say("Servers"),
    table(
      head("Server,State,Address,Leads / holds,Reads/s,Writes/s,p99,Memory,Disk free,"),
      servers.map((it) => [
        named(it),
        badge((it.state === "running" && it.severity) || it.state),
        it.address,
        `${count(it.leads)} / ${count(it.replicas)}`,
        count(it.reads_per_s),
        count(it.writes_per_s),
        latency(it.p99_us),
        bytes(it.memory_bytes),
        bytes(it.disk_free_bytes),
        serverActions(name, it),
      ]),
    ),
  ),
  card(
    say("Slaves"),
    table(
      head("Slave,State,Address,Pairs,Clients,Operations/s,p99,"),
      slaves.map((it) => [
        it.is_backup_node ? say("backup node") : it.id,
        badge(it.state),
        it.address,
        it.pairs?.map((pair) => html("div", {}, pair)) ?? say("joined with a token"),
        count(it.clients),
        count(it.operations_per_s),
        latency(it.p99_us),
        // dkc has no login on the host of a slave that joined with a token.
        it.pairs && link(formAddress("logs", { "--name": name, "--id": `${it.id}` }), say("Logs")),
      ]),
    ),
  ),
  card(
    say("Round trips"),
    table(
      [say("from / to"), ...servers.map(named)],
      servers.map((from) => [
        named(from),
        ...servers.map((to) => latency(from.round_trips_us[to.node ?? 0])),
      ]),
    ),
  ),
];

/** @type {(name: string, signal: AbortSignal) => HTMLElement} */
export const clusterView = (name, signal) => {
  const [top, side, ring] = [html("div", {}, summary(name)), html("div"), ringView()];
  const activity = html("div");
  follow(`cluster/${name}`, PAUSE_MS, signal, (/** @type {Cluster} */ cluster) => {
    show(top, summary(name, cluster));
    show(side, nodes(cluster));
    show(
      activity,
      applicationsCard(cluster),
      backupsCard(cluster),
      cluster.activity && activityCards(cluster.activity),
    );
    ring.draw(cluster);
  });
  return html("div", {}, tabs(name), top, html("div", { class: "beside" }, ring.element, side), activity);
};
