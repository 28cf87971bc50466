// Forms, and the commands that they began: plan, question, progress and result, as at the prompt.

import { ask, follow, reason } from "./api.js";
import { badge, tabs } from "./cluster.js";
import { card, html, link, show, table } from "./dom.js";
import { say } from "./words.js";

/** @type {() => Promise<Form[]>} */
const allForms = () => ask("forms.json");

/** @type {(cluster: string | undefined, signal: AbortSignal) => Promise<HTMLElement>} */
export const operationsView = async (cluster, signal) => {
  const [forms, begun] = [await allForms(), html("div")];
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
  const groups = [...new Set(forms.map((form) => form.group))].map((group) =>
    card(
      say(group),
      html(
        "ul",
        {},
        forms
          .filter((form) => form.group === group)
          .map((form) => html("li", {}, link(`#/form/${form.command}/${cluster ?? ""}`, say(form.title)))),
      ),
    ),
  );
  return html(
    "div",
    {},
    cluster ? tabs(cluster) : html("h1", {}, say("Operations")),
    html("div", { class: "cards" }, groups),
    begun,
  );
};

/** @type {(field: Field, at: number, inventory: Inventory, text?: string) => HTMLElement} */
const fieldView = ({ option, label, kind, required, example, from }, at, inventory, text) => {
  const common = { name: at, required, placeholder: example, spellcheck: "false", autocapitalize: "off" };
  const title = [say(label), required && " *", " ", html("small", {}, option)];
  if (kind === "flag") {
    return html("label", {}, html("input", { ...common, type: "checkbox", checked: Boolean(text) }), title);
  }
  if (kind === "lines") return html("label", {}, title, html("textarea", { ...common, rows: 4 }, text));
  return html(
    "label",
    {},
    title,
    html("input", { ...common, value: text, list: from && `list${at}` }),
    from &&
      html(
        "datalist",
        { id: `list${at}` },
        inventory[from].map((value) => html("option", { value })),
      ),
  );
};

/**
 * Is sent once at a time, and shows why that failed.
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

/** @type {(command: string, cluster?: string) => Promise<HTMLElement>} */
export const formView = async (command, cluster) => {
  /** @type {[Form[], Inventory]} */
  const [forms, inventory] = await Promise.all([allForms(), ask("inventory")]);
  const form = forms.find((form) => form.command === command);
  if (!form) throw new Error("There is no such cluster or operation.");
  const fields = form.fields.map((field, at) =>
    fieldView(
      field,
      at,
      inventory,
      history.state?.[field.option] ?? (field.from === "clusters" ? cluster : undefined),
    ),
  );
  return card(
    say(form.title),
    sending([fields, html("button", {}, say("Continue"))], async (typed) => {
      const values = Object.fromEntries(
        form.fields.map((field, at) => [field.option, typed.get(`${at}`) ?? ""]),
      );
      // For the way back after a refusal.
      history.replaceState(values, "");
      location.hash = `#/job/${await ask("job", [command, values])}`;
    }),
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
  follow(`job/${id}`, 400, signal, (/** @type {[Job, Transcript]} */ [job, { text, question, progress }]) => {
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
    );
    const offer = [job.state, job.file, question?.number].join();
    if (offer !== offered) below.replaceChildren(choices(job, question));
    offered = offer;
  });
  return html("section", {}, output, below);
};
