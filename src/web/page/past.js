// Shows the nodes' history: line charts, a heat map of the ring and events, on one time axis with one cursor.

import { follow } from "./api.js";
import { tabs } from "./cluster.js";
import { card, colour, dot, html, show, svg, table } from "./dom.js";
import { SLOTS } from "./ring.js";
import { bytes, clock, count, latency, say } from "./words.js";

const SHADES = 12;
const EVENTS_SHOWN = 200;

/** @type {(sample: Sample, amount: number) => number} */
const perSecond = (sample, amount) => (amount * 1000) / Math.max(1000, sample.covered_ms);

/** @type {[string, (sample: Sample) => number, (amount: Amount) => string][]} */
const FIGURES = [
  ["Operations/s", (it) => perSecond(it, it.operations), count],
  ["p99", (it) => it.p99_us, latency],
  ["Refusals", (it) => Object.values(it.refusals).reduce((sum, times) => sum + times, 0), count],
  ["p50", (it) => it.p50_us, latency],
  ["p99.9", (it) => it.p99_9_us, latency],
  ["Leaders moved", (it) => it.leaders_moved, count],
  ["Bytes/s", (it) => perSecond(it, it.bytes), bytes],
  ["Memory", (it) => it.memory_bytes, bytes],
  ["Disk", (it) => it.disk_bytes, bytes],
];

/** @type {(amounts: number[]) => number} */
const highest = (amounts) => amounts.reduce((most, amount) => Math.max(most, amount), 0);

/** @type {(node: string) => boolean} */
const isServer = (node) => /-\d+$/.test(node);

/**
 * A server has the colour that it has in the ring; slaves are grey.
 * @type {(node: string) => string}
 */
const colourOf = (node) => (isServer(node) ? colour(Number(node.split("-").pop())) : "#8a94a3");

/** @type {(past: Past, title: string, scale: string[], content: Content, legend?: Content) => HTMLElement} */
const chart = ({ heat: { length }, from_s, step_s, events }, title, scale, content, legend) => {
  const marks = new Set(events.map(({ at_s }) => `M${((at_s - from_s) / step_s).toFixed(1)},100v6`));
  return card(
    title,
    html(
      "div",
      { class: "chart" },
      html(
        "div",
        { class: "scale" },
        scale.map((text) => html("small", {}, text)),
      ),
      svg(
        "svg",
        { viewBox: `0 0 ${length} 100`, preserveAspectRatio: "none", role: "img", "aria-label": title },
        svg("path", { class: "grid", d: [0, 50, 100].map((y) => `M0,${y}H${length}`).join("") }),
        content,
        svg("path", { class: "events", d: [...marks].join("") }),
        svg("path", { class: "cursor" }),
      ),
      html(
        "div",
        { class: "axis" },
        [0, 0.5, 1].map((share) => html("small", {}, clock(from_s + share * length * step_s))),
      ),
    ),
    legend,
  );
};

/** @type {(past: Past, figure: typeof FIGURES[0]) => HTMLElement} */
const curves = (past, [title, value, unit]) => {
  const most = highest(past.nodes.flatMap((node) => node.samples.map((it) => (it ? value(it) : 0)))) || 2;
  return chart(
    past,
    say(title),
    [most, most / 2, 0].map(unit),
    past.nodes.map(({ node, samples }) => {
      const points = samples.map((it, step) =>
        it
          ? `${samples[step - 1] ? "L" : "M"}${step + 0.2},${(100 - (100 * value(it)) / most).toFixed(1)}h.6`
          : "",
      );
      return svg("path", { d: points.join(""), stroke: colourOf(node) });
    }),
  );
};

/**
 * Returns for each step whether a server's history is missing. Steps before a server's first sample do not
 * count, because the server may have joined later.
 * @type {(past: Past) => boolean[]}
 */
const incompleteSteps = ({ heat, nodes, missing }) => {
  const servers = nodes
    .filter(({ node }) => isServer(node))
    .map(({ samples }) => ({ samples, first: samples.findIndex(Boolean) }));
  const isServerSilent = missing.some((why) => isServer(why.split(": ")[0]));
  return heat.map(
    (_, step) =>
      isServerSilent ||
      servers.every(({ samples }) => !samples[step]) ||
      servers.some(({ samples, first }) => step > first && !samples[step]),
  );
};

/** @type {(past: Past) => HTMLElement} */
const heatMap = (past) => {
  const [most, height, shades] = [
    highest(past.heat.flat()),
    100 / past.heat[0].length,
    Array(SHADES).fill(""),
  ];
  const isIncomplete = incompleteSteps(past);
  let unknown = "";
  past.heat.forEach((ranges, step) =>
    ranges.forEach((operations, range) => {
      const cell = `M${step},${range * height}h1v${height}h-1z`;
      if (operations) shades[Math.ceil(Math.sqrt(operations / most) * SHADES) - 1] += cell;
      else if (isIncomplete[step]) unknown += cell;
    }),
  );
  const { hottest } = past;
  const title = hottest
    ? say("Slots: the hottest is {}, with {} operations in a minute", hottest.slot, count(hottest.operations))
    : say("Slots: no operations");
  return chart(
    past,
    title,
    [0, SLOTS / 2, SLOTS - 1].map(String),
    [
      svg("path", { class: "no-data", d: unknown }),
      shades.map((d, shade) => svg("path", { class: "heat", d, opacity: (shade + 1) / SHADES })),
    ],
    unknown && html("small", {}, say("Grey: the load is unknown, because a server's history is missing.")),
  );
};

/** @type {(past: Past, step: number) => HTMLElement} */
const readings = (past, step) =>
  table(
    [clock(past.from_s + step * past.step_s), ...FIGURES.map(([title]) => say(title)), say("Reasons")],
    past.nodes.map(({ node, samples: { [step]: it } }) => [
      [dot(colourOf(node)), node],
      ...FIGURES.map(([, value, unit]) => unit(it && value(it))),
      Object.entries(it?.refusals ?? {})
        .map(([why, times]) => `${why}: ${times}`)
        .join(", "),
    ]),
  );

/** @type {(past: Past, step: number) => HTMLElement} */
const eventsUpTo = ({ events, from_s, step_s }, step) => {
  const shown = events
    .filter(({ at_s }) => at_s < from_s + (step + 1) * step_s)
    .slice(-EVENTS_SHOWN)
    .reverse();
  return table(
    [say("Time"), say("Event")],
    shown.map(({ at_s, what }) => [clock(at_s, "medium"), what]),
  );
};

/** @type {(name: string, seconds: number, signal: AbortSignal) => HTMLElement} */
export const pastView = (name, seconds, signal) => {
  const [charts, values, events] = [html("div", {}, say("asking")), html("div"), html("div")];
  const chosen = html("input", { type: "range", max: 0, "aria-label": say("Time") });
  follow(`cluster/${name}/past/${seconds}`, 15000, signal, (/** @type {Past} */ past) => {
    const choose = () => {
      const step = chosen.valueAsNumber;
      charts
        .querySelectorAll(".cursor")
        .forEach((cursor) => cursor.setAttribute("d", `M${step + 0.5},0V100`));
      show(values, readings(past, step));
      show(events, eventsUpTo(past, step));
    };
    const isAtEnd = chosen.value === chosen.max;
    chosen.max = String(past.heat.length - 1);
    if (isAtEnd) chosen.value = chosen.max;
    chosen.oninput = choose;
    charts.onclick = ({ target, clientX }) => {
      const box = /** @type {Element} */ (target).closest(".chart > svg")?.getBoundingClientRect();
      if (box) chosen.valueAsNumber = Math.floor(((clientX - box.x) / box.width) * past.heat.length);
      choose();
    };
    show(
      charts,
      past.missing.map((why) => html("p", { class: "failure" }, why)),
      heatMap(past),
      html(
        "div",
        { class: "cards" },
        FIGURES.map((figure) => curves(past, figure)),
      ),
    );
    choose();
  });
  return html(
    "div",
    {},
    tabs(name),
    card(say("At the cursor: drag it, or click a chart"), chosen, values),
    charts,
    card(say("Events up to the cursor"), events),
  );
};
