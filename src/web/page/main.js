// Logs in, and shows the view that the URL names.

import { ask, follow, notice, reason } from "./api.js";
import { clusterView, overview } from "./cluster.js";
import { card, html, link, show } from "./dom.js";
import { formView, jobView, operationsView } from "./operations.js";
import { pastView } from "./past.js";
import { language, say } from "./words.js";

const [main, nav] = ["main", "nav"].map((tag) => /** @type {HTMLElement} */ (document.querySelector(tag)));
let view = new AbortController();

/** @type {(name: string, choices: string[][], chosen: string) => HTMLElement} */
const setting = (name, choices, chosen) => {
  const options = choices.map(([value, text]) => html("option", { value, selected: value === chosen }, text));
  const select = html("select", { name, "aria-label": say(name) }, options);
  select.onchange = () => {
    localStorage.setItem(name, select.value);
    location.reload();
  };
  return select;
};

/** @type {(inventory: Inventory) => void} */
const drawMenu = ({ jobs, is_terminal_asking }) => {
  const open = jobs.filter((job) => ["waits for you", "at work"].includes(job.state));
  show(
    nav,
    html("b", {}, "dkc"),
    link("#/", say("Clusters")),
    link("#/operations", say("Operations")),
    open.map((job) => link(`#/job/${job.id}`, `${job.line.split(" ")[0]}: ${say(job.state)}`)),
  );
  notice(nav, is_terminal_asking ? "dkc web asks for a password or a host key at its terminal." : undefined);
};

/** @type {(signal: AbortSignal) => Promise<HTMLElement>} */
const build = async (signal) => {
  const [path, query] = location.hash.split("?");
  const [, kind, first, second] = path.split("/").map(decodeURIComponent);
  if (["cluster", "past", "operations"].includes(kind) && first !== undefined) {
    /** @type {Inventory} */
    const { clusters } = await ask("inventory");
    if (!clusters.includes(first)) {
      return card(say("There is no cluster named {}.", first), link("#/", say("Show all clusters")));
    }
  }
  switch (kind) {
    case "cluster":
      return clusterView(first, signal);
    case "past":
      return pastView(first, Number(second), signal);
    case "operations":
      return operationsView(first, signal);
    case "form":
      return formView(first, second, Object.fromEntries(new URLSearchParams(query)));
    case "job":
      return jobView(Number(first), signal);
    default:
      return overview(signal);
  }
};

const route = async () => {
  view.abort();
  const { signal } = (view = new AbortController());
  if (!location.hash.startsWith("#/")) {
    const secret = location.hash.slice(1);
    history.replaceState(null, "", "#/");
    // The browser may already have the cookie. If not, the next request's error says what to do.
    if (secret) await ask("enter", secret).catch(() => {});
  }
  follow("inventory", 1000, signal, drawMenu);
  const built = await build(signal).catch((error) => html("p", {}, say(reason(error))));
  if (signal.aborted) return;
  main.replaceChildren(built);
  scrollTo(0, 0);
  /** @type {HTMLElement} */ (main.querySelector(":is(input, select):invalid") ?? main).focus({
    preventScroll: true,
  });
};

const theme = localStorage.getItem("Colours") ?? "automatic";
Object.assign(document.documentElement, { lang: language, className: theme });
nav.after(
  setting(
    "Language",
    [
      ["en", "English"],
      ["ja", "日本語"],
    ],
    language,
  ),
  setting(
    "Colours",
    ["automatic", "light", "dark"].map((name) => [name, say(name)]),
    theme,
  ),
);
addEventListener("hashchange", route);
route();
