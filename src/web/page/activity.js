// Shows the causes of a cluster's load: slow commands, hot keys, big keys and busy clients.

import { card, html, table } from "./dom.js";
import { bytes, clock, count, latency, say } from "./words.js";

/**
 * Wraps text that comes from an application, and may therefore be long or empty.
 * @type {(text: string) => Content}
 */
const given = (text) => (text ? html("span", { class: "given" }, text) : "–");

/** @type {(title: string, head: string[], rows: Content[][]) => HTMLElement} */
const ranking = (title, head, rows) =>
  card(
    say(title),
    rows.length > 0
      ? table(
          head.map((name) => say(name)),
          rows,
        )
      : html("p", {}, say("None")),
  );

/** @type {(activity: Activity) => Content} */
export const activityCards = ({ slow_commands, hot_keys, big_keys, busy_clients }) => [
  ranking(
    "Slow commands",
    ["Duration", "Command", "Key", "Namespace", "Client", "Slave", "Time"],
    slow_commands.map((it) => [
      latency(it.took_us),
      it.command,
      given(it.key),
      it.namespace,
      it.client,
      it.slave,
      clock(it.at_ms / 1000, "medium"),
    ]),
  ),
  html(
    "div",
    { class: "halves" },
    ranking(
      "Hot keys",
      ["Key", "Namespace", "Requests/s"],
      hot_keys.map((it) => [given(it.key), it.namespace, count(it.requests_per_s)]),
    ),
    ranking(
      "Big keys",
      ["Key", "Namespace", "Size"],
      big_keys.map((it) => [given(it.key), it.namespace, bytes(it.bytes)]),
    ),
  ),
  ranking(
    "Busy clients",
    ["Client", "Name", "Slave", "Requests/s", "Bytes/s"],
    busy_clients.map((it) => [
      it.client,
      given(it.name),
      it.slave,
      count(it.requests_per_s),
      bytes(it.bytes_per_s),
    ]),
  ),
];
