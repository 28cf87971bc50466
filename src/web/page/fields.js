// Builds the fields of a form. A field that names an existing thing is a menu or a set of checkboxes. A field
// that also accepts other text suggests values.
// A prefilled value is never dropped, even if it is not among the choices.

import { reason } from "./api.js";
import { SOURCES } from "./choices.js";
import { html, show } from "./dom.js";
import { say } from "./words.js";

/** @type {(field: Field) => Content} */
const titleOf = ({ label, required, option }) => [
  say(label),
  required && " *",
  " ",
  html("small", {}, option),
];

/** @type {(field: Field, name: string) => Attributes} */
const textAttributes = ({ required, example }, name) => ({
  name,
  required,
  placeholder: example,
  spellcheck: "false",
  autocapitalize: "off",
});

/** @type {(values: string[]) => Choice[]} */
const plain = (values) => values.map((value) => ({ value, text: value }));

/** @type {(choices: Choice[], chosen: string[]) => Choice[]} */
const including = (choices, chosen) => [
  ...choices,
  ...plain(chosen.filter((value) => !choices.some((choice) => choice.value === value))),
];

/** @type {(field: Field, name: string, text: string, suggestions?: string[]) => HTMLElement} */
const textField = (field, name, text, suggestions = []) => {
  const list = html("datalist", { id: `list${name}` });
  const input = html("input", {
    ...textAttributes(field, name),
    value: text,
    list: suggestions.length > 0 && list.id,
  });
  // A browser matches suggestions against the whole text, so in a list they repeat the finished values.
  const suggest = () => {
    const finished = field.kind === "list" ? input.value.replace(/[^\s,;]*$/, "") : "";
    show(
      list,
      suggestions.map((value) => html("option", { value: finished + value })),
    );
  };
  input.oninput = suggest;
  suggest();
  return html("label", {}, titleOf(field), input, list);
};

/** @type {(choices: Choice[], chosen: string) => HTMLElement[]} */
const options = (choices, chosen) =>
  including([{ value: "", text: "" }, ...choices], [chosen]).map(({ value, text }) =>
    html("option", { value, selected: value === chosen }, text),
  );

/** @type {(field: Field, name: string) => Chooser} */
const menu = (field, name) => {
  const select = html("select", { name, required: field.required });
  return {
    element: html("label", {}, titleOf(field), select),
    offer: (choices, text) => select.replaceChildren(...options(choices, text)),
  };
};

/** @type {(field: Field, name: string) => Chooser} */
const checkboxes = (field, name) => {
  const boxes = html("div");
  const requireOne = () => {
    const isMissing = Boolean(field.required) && !boxes.querySelector(":checked");
    boxes.querySelectorAll("input").forEach((box) => (box.required = isMissing));
  };
  boxes.onchange = requireOne;
  return {
    element: html("fieldset", {}, html("legend", {}, titleOf(field)), boxes),
    offer: (choices, text) => {
      const chosen = text.split(/[\s,;]+/).filter(Boolean);
      boxes.replaceChildren(
        ...including(choices, chosen).map(({ value, text }) =>
          html(
            "label",
            {},
            html("input", { type: "checkbox", name, value, checked: chosen.includes(value) }),
            text,
          ),
        ),
      );
      requireOne();
    },
  };
};

/**
 * Builds a field whose choices are fetched. If that fails, the field shows why and accepts text.
 * @type {(field: Field, name: string, source: Source, text: string, read: () => Values) => FieldView}
 */
const fetchedField = (field, name, { dependsOn, load }, text, read) => {
  const chooser = (field.kind === "list" ? checkboxes : menu)(field, name);
  const element = html("div", { class: "field" });
  /** @type {string | undefined} */
  let loadedFor;
  const refresh = async () => {
    const argument = dependsOn === undefined ? "" : read()[dependsOn];
    if (argument === loadedFor) return;
    // A server of the previous cluster must not stay chosen.
    chooser.offer([], loadedFor === undefined ? text : "");
    loadedFor = argument;
    const note = html("small", {}, say("asking"));
    element.replaceChildren(chooser.element, note);
    try {
      const choices = await load(argument);
      if (!element.contains(note)) return;
      chooser.offer(choices, read()[field.option]);
      show(note, choices.length === 0 && say("Nothing to choose from"));
    } catch (error) {
      if (!element.contains(note)) return;
      const why = html("pre", { class: "failure" }, say(reason(error)));
      element.replaceChildren(textField(field, name, read()[field.option]), why);
    }
  };
  return { element, refresh };
};

/** @type {(field: Field, name: string, text: string, inventory: Inventory) => HTMLElement} */
const fixedField = (field, name, text, inventory) => {
  const { kind, from } = field;
  if (kind === "flag") {
    return html(
      "label",
      {},
      html("input", { name, type: "checkbox", checked: Boolean(text) }),
      titleOf(field),
    );
  }
  if (kind === "lines") {
    return html(
      "label",
      {},
      titleOf(field),
      html("textarea", { ...textAttributes(field, name), rows: 4 }, text),
    );
  }
  const { clusters, hosts, groups, parameters, applications } = inventory;
  const choices = from === "clusters" ? clusters : field.choices;
  if (choices) {
    const chooser = menu(field, name);
    chooser.offer(plain(choices), text || (choices.length === 1 && !field.is_further ? choices[0] : ""));
    return chooser.element;
  }
  /** @type {Record<string, string[]>} */
  const suggestions = {
    hosts,
    groups,
    parameters,
    applications,
    "groups and clusters": [...groups, ...clusters],
  };
  return textField(field, name, text, suggestions[from ?? ""]);
};

/**
 * Builds the fields with the given values. `read` returns their current values.
 * @type {(fields: Field[], values: Values, inventory: Inventory)
 *   => { element: HTMLElement, read: () => Values }}
 */
export const fieldsView = (fields, values, inventory) => {
  const element = html("div");
  /** @type {(at: number) => string} */
  const valueAt = (at) =>
    [.../** @type {NodeListOf<HTMLInputElement>} */ (element.querySelectorAll(`[name="${at}"]`))]
      .filter((control) => control.type !== "checkbox" || control.checked)
      .map((control) => control.value)
      .join(" ");
  const read = () => Object.fromEntries(fields.map(({ option }, at) => [option, valueAt(at)]));
  /** @type {FieldView[]} */
  const views = fields.map((field, at) => {
    const [source, text] = [SOURCES[field.from ?? ""], values[field.option] ?? ""];
    return source
      ? fetchedField(field, `${at}`, source, text, read)
      : { element: fixedField(field, `${at}`, text, inventory) };
  });
  /** @type {(isFurther: boolean) => HTMLElement[]} */
  const part = (isFurther) =>
    views.filter((_, at) => Boolean(fields[at].is_further) === isFurther).map((view) => view.element);
  const open = fields.some((field) => field.is_further && values[field.option]);
  element.append(...part(false));
  if (part(true).length > 0) {
    element.append(html("details", { open }, html("summary", {}, say("More options")), part(true)));
  }
  const refresh = () => views.forEach((view) => view.refresh?.());
  element.onchange = refresh;
  refresh();
  return { element, read };
};
