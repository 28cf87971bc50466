// Shows forms and the commands that they started, with plan, question, progress and result as at the prompt.

import { ask, follow, reason } from "./api.js";
import { badge, tabs } from "./cluster.js";
import { adviceLinks, formAddress, formOf, forms } from "./commands.js";
import { card, html, link, show, table } from "./dom.js";
import { fieldsView } from "./fields.js";
import { say } from "./words.js";

/** @type {(cluster: string | undefined, signal: AbortSignal) => HTMLElement} */
export const operationsView = (cluster, signal) => {
  const begun = html("div");
  follow("inventory", 1000, signal, (/** @type {Inventory} */ { jobs }) =>
    show(
      begun,
      jobs.length > 0 &&
        card(
          say("Begun here"),
          table(
            [say("State"), say("Command")],
            jobs.map((job) => [badge(job.state), link(`#/job/${job.id}`, job.line)]),
          ),
        ),
    ),
  );
  /** @type {(isDeclared: boolean) => HTMLElement} */
  const cards = (isDeclared) => {
    const own = forms.filter((form) => form.is_declared === isDeclared);
    /** @type {(form: Form) => HTMLElement} */
    const item = ({ command, title }) =>
      html(
        "li",
        { title: isDeclared && title },
        link(`#/form/${command}/${cluster ?? ""}`, isDeclared ? command : say(title)),
      );
    const groups = [...new Set(own.map((form) => form.group))].map((group) =>
      card(say(group), html("ul", {}, own.filter((form) => form.group === group).map(item))),
    );
    return html("div", { class: "cards" }, groups);
  };
  return html(
    "div",
    {},
    cluster ? tabs(cluster) : html("h1", {}, say("Operations")),
    cards(false),
    html("details", {}, html("summary", {}, say("All other commands")), cards(true)),
    begun,
  );
};

/**
 * Builds a form that allows one submission at a time, and shows the error if it fails.
 * @type {(content: Content, send: (typed: FormData) => Promise<unknown>) => HTMLElement}
 */
const sending = (content, send) => {
  const [fields, failure] = [html("fieldset", {}, content), html("p", { class: "failure", role: "alert" })];
  const form = html("form", {}, fields, failure);
  form.onsubmit = async (event) => {
    event.preventDefault();
    const typed = new FormData(form, event.submitter);
    fields.disabled = true;
    await send(typed).catch((error) => show(failure, say(reason(error))));
    fields.disabled = false;
  };
  return form;
};

/** @type {(command: string, cluster: string | undefined, given: Values) => Promise<HTMLElement>} */
export const formView = async (command, cluster, given) => {
  const form = forms.find((form) => form.command === command);
  if (!form) throw new Error("There is no such cluster or operation.");
  const ofCluster = form.fields.find((field) => field.from === "clusters" && !field.is_further);
  const values = ofCluster && cluster ? { [ofCluster.option]: cluster, ...given } : given;
  const { element, read } = fieldsView(form.fields, values, await ask("inventory"));
  return card(
    say(form.title),
    sending([element, html("button", {}, say("Continue"))], async () => {
      const typed = read();
      // The browser's Back button then returns to the filled form.
      history.replaceState(null, "", formAddress(command, typed));
      location.hash = `#/job/${await ask("job", [command, typed])}`;
    }),
  );
};

/**
 * Returns the links below a finished job: back to its form unless it succeeded, and to the advised forms.
 * @type {(job: Job, transcript: Transcript) => Content}
 */
const nextSteps = ({ state, line }, { advice }) => {
  if (["at work", "waits for you"].includes(state)) return;
  const own = state !== "done" && formOf(line);
  return html(
    "nav",
    {},
    own && link(formAddress(own.form.command, own.values), say("Back to the form")),
    [...new Set(advice)].map(adviceLinks),
  );
};

/** @type {(id: number, question: Question) => HTMLElement} */
const questionView = (id, { number, text, word, details }) =>
  sending(
    [
      details && html("details", {}, html("summary", {}, say("Every step")), html("pre", {}, details)),
      html("p", {}, html("b", {}, say(text))),
      word &&
        html(
          "label",
          {},
          say("Type {} to continue", word),
          html("input", { name: "word", required: true, autocomplete: "off" }),
        ),
      html("button", { class: word ? "danger" : false }, say("Apply")),
      html("button", { name: "no", formnovalidate: true, class: "quiet" }, say("Cancel")),
    ],
    (typed) => ask(`job/${id}/answer`, [number, typed.has("no") ? "" : (typed.get("word") ?? "yes")]),
  );

/** @type {(job: Job, question: Question | null) => HTMLElement | string} */
const choices = ({ id, state, file }, question) => {
  if (question) return questionView(id, question);
  if (state === "at work") {
    const stop = html("button", { class: "quiet" }, say("Stop at the next safe point"));
    return sending(stop, () => ask(`job/${id}/stop`, null));
  }
  if (!file) return "";
  return sending(html("button", {}, say("Save {} (once: it is a secret)", file)), async () => {
    const content = new Blob([await ask(`job/${id}/file`, null)], { type: "application/octet-stream" });
    html("a", { href: URL.createObjectURL(content), download: file }).click();
  });
};

/** @type {(id: number, signal: AbortSignal) => HTMLElement} */
export const jobView = (id, signal) => {
  const [output, below] = [html("div"), html("div")];
  let offered = "";
  follow(`job/${id}`, 400, signal, (/** @type {[Job, Transcript]} */ [job, transcript]) => {
    const { text, question, progress } = transcript;
    const lines = text
      .split(/^/m)
      .map((line) => (/^(  impact:|  undo:|error)/.test(line) ? html("b", {}, line) : line));
    show(
      output,
      html("h2", { role: "status" }, badge(job.state)),
      html("p", {}, say("The same at the prompt:"), html("code", {}, job.line)),
      html("pre", { tabindex: 0 }, lines),
      job.state === "at work" &&
        Object.entries(progress).map(([host, bar]) =>
          html("label", {}, `${host}: ${bar.text}`, html("progress", { value: bar.done, max: bar.total })),
        ),
      nextSteps(job, transcript),
    );
    const offer = [job.state, job.file, question?.number].join();
    if (offer !== offered) below.replaceChildren(choices(job, question));
    offered = offer;
  });
  return html("section", {}, output, below);
};
