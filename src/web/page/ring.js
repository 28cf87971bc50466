// Draws the ring. Slots run clockwise from the top, with leaders outside, other replicas inside and servers
// in the middle. There is one SVG path per server and role, regardless of the number of tablets.

import { card, colour, html, show, svg } from "./dom.js";
import { bytes, count, say } from "./words.js";

export const SLOTS = 16384;
const [LEADERS, REPLICAS, SERVERS] = [182, 160, 92];

/** @type {(turn: number, radius: number) => number[]} */
const point = (turn, radius) =>
  [Math.sin(turn * 2 * Math.PI), -Math.cos(turn * 2 * Math.PI)].map(
    (it) => Math.round(it * radius * 10) / 10,
  );

/** @type {(tablet: Tablet, radius: number) => string} */
const arc = ({ slots: [first, length] }, radius) => {
  const gap = Math.min(14, length / 10);
  const [from, middle, to] = [gap, length / 2, length - gap].map((at) => point((first + at) / SLOTS, radius));
  return `M${from}A${radius},${radius} 0 0 1 ${middle}A${radius},${radius} 0 0 1 ${to}`;
};

/** @type {(server?: Server) => boolean} */
const isLost = (server) => !["running", "degraded"].includes(server?.state ?? "");

/** @type {(cluster: Cluster) => SVGElement[]} */
const bands = ({ servers, tablets }) => {
  /** @type {Map<string, { d: string, class: string, stroke: string }>} */
  const paths = new Map();
  const byNumber = new Map(servers.map((server) => [server.number, server]));
  /** @type {(role: string, number: number, d: string) => unknown} */
  const add = (role, number, d) =>
    paths.set(role + number, {
      d: (paths.get(role + number)?.d ?? "") + d,
      class: isLost(byNumber.get(number)) ? `${role} lost` : role,
      stroke: colour(Math.max(number, 0)),
    });
  for (const tablet of tablets) {
    add("leader", tablet.leader ?? -1, arc(tablet, LEADERS));
    [...tablet.voters, ...tablet.learners]
      .filter((number) => number !== tablet.leader)
      .forEach((number, at) =>
        add(
          tablet.learners.includes(number) ? "replica moves" : "replica",
          number,
          arc(tablet, REPLICAS - at * 10),
        ),
      );
  }
  return [...paths.values()].map((path) => svg("path", path));
};

/** @type {(cluster: Cluster) => Content} */
const members = ({ servers, tablets }) => {
  const places = new Map(
    servers.map(({ number }, at) => [number, point((at + 0.5) / servers.length, SERVERS)]),
  );
  const ways = tablets
    .flatMap((tablet) => tablet.learners.map((to) => [tablet.leader ?? -1, to]))
    .filter((ends) => ends.every((number) => places.has(number)))
    .map(([from, to]) => `M${places.get(from)}Q0,0 ${places.get(to)}`);
  const r = Math.min(20, 260 / servers.length);
  return [
    svg("path", { class: "way moves", d: [...new Set(ways)].join("") }),
    servers.map((server) =>
      svg(
        "g",
        {
          class: isLost(server) ? "lost" : (server.severity ?? ""),
          transform: `translate(${places.get(server.number)})`,
        },
        svg("circle", { r, fill: colour(server.number) }),
        svg("text", { "font-size": r * 0.9 }, server.number, isLost(server) ? "×" : server.severity && "!"),
      ),
    ),
  ];
};

/** @type {(tablet: Tablet) => string} */
const describe = ({ id, slots: [first, length], leader, voters, learners, ...load }) =>
  say(
    "Tablet {}: slots {}–{}, leader {}, replicas {}, {}, {} operations/s",
    id,
    first,
    first + length - 1,
    leader ?? "–",
    [...voters, ...learners.map((number) => `+${number}`)].join(" "),
    bytes(load.bytes),
    count(load.operations_per_s),
  );

/** @type {() => { element: HTMLElement, draw: (cluster: Cluster) => void }} */
export const ringView = () => {
  const [layers, mark, caption] = [svg("g", {}), svg("path", { class: "mark" }), html("p")];
  const picture = svg(
    "svg",
    { class: "ring", viewBox: "-204 -204 408 408", "aria-hidden": true },
    layers,
    mark,
  );
  const chosen = html("input", { type: "range", value: 0, "aria-label": say("Tablet") });
  /** @type {Tablet[]} */
  let tablets = [];
  const choose = () => {
    const tablet = tablets[chosen.valueAsNumber];
    mark.setAttribute("d", tablet ? arc(tablet, LEADERS + 18) : "");
    show(caption, (chosen.ariaValueText = tablet ? describe(tablet) : ""));
  };
  chosen.oninput = choose;
  picture.onpointermove = ({ clientX, clientY }) => {
    const { x, y, width, height } = picture.getBoundingClientRect();
    const turn = 0.5 + Math.atan2(x + width / 2 - clientX, clientY - y - height / 2) / (2 * Math.PI);
    chosen.valueAsNumber = tablets.findIndex(({ slots }) => turn * SLOTS < slots[0] + slots[1]);
    choose();
  };
  const legend = html(
    "small",
    {},
    say("Outside: leaders. Inside: other replicas. Dashed: moving. Red: lost."),
  );
  return {
    element: card(say("Ring"), picture, legend, chosen, caption),
    draw: (cluster) => {
      tablets = cluster.tablets;
      chosen.max = String(tablets.length - 1);
      show(layers, bands(cluster), members(cluster));
      choose();
    },
  };
};
