// Finds the form for a command line, so that advice and failed operations can link to a prefilled form.
// A command gets a link only if the form can express all of its words.

import { ask } from "./api.js";
import { html } from "./dom.js";
import { say } from "./words.js";

/** @type {Form[]} */
export const forms = await ask("forms.json");

/**
 * The long options for each short option, in order of preference.
 * @type {Record<string, string[]>}
 */
const LONG_OPTIONS = { "-n": ["--name"], "-N": ["--no"], "-c": ["--cluster", "--name"] };
/** A word of an advice that the operator must replace, such as HOST:PORT. */
const PLACEHOLDER = /^(HOST|HOST:PORT|WRONG|RIGHT)$/;
/** Marks a sentence that only begins like a command, such as "check the network". */
const PROSE = /^\w+ (the|its|that|whether) /;
/** Separates the commands of an advice by punctuation. Any one word may join them after a comma. */
const BETWEEN_COMMANDS = /[;:] |, \w+:? | +\(/;

/**
 * Splits a line into words, and removes the quotes that the shell added to it.
 * @type {(line: string) => string[]}
 */
const wordsOf = (line) =>
  (line.match(/(?:'[^']*'|"(?:\\.|[^"\\])*"|[^\s'"])+/g) ?? []).map((word) =>
    word.replace(
      /'([^']*)'|"((?:\\.|[^"\\])*)"/g,
      (_, single, double) => single ?? double.replace(/\\(.)/g, "$1"),
    ),
  );

/**
 * Returns the values of the form's fields by option, or nothing if the form cannot express the words.
 * @type {(form: Form, words: string[]) => Values | undefined}
 */
const valuesFor = ({ command, fields }, words) => {
  const rest = [...words];
  for (const word of command.split(" ")) {
    const at = rest.indexOf(word);
    if (word.startsWith("--") ? at < 0 : at !== 0) return;
    rest.splice(at, 1);
  }
  /** @type {Values} */
  const values = {};
  let hasOptions = true;
  for (let word; (word = rest.shift()) !== undefined;) {
    if (hasOptions && word === "--") {
      hasOptions = false;
      continue;
    }
    const [option, attached] = hasOptions && word.startsWith("-") ? word.split(/=(.*)/s) : ["", word];
    const fitting = (LONG_OPTIONS[option] ?? [option]).flatMap((long) =>
      fields.filter((it) => it.option === long),
    );
    const field = fitting.find((it) => !it.is_further) ?? fitting[0];
    if (!field) return;
    const value = field.kind === "flag" ? "on" : (attached ?? rest.shift());
    const separator = field.kind === "list" ? " " : field.kind === "lines" ? "\n" : undefined;
    if (value === undefined || (field.option in values && !separator)) return;
    values[field.option] = field.option in values ? values[field.option] + separator + value : value;
  }
  return values;
};

/**
 * Returns the form for a command line and the values of its fields. The form with the longest command wins.
 * @type {(line: string) => { form: Form, values: Values } | undefined}
 */
export const formOf = (line) => {
  const words = wordsOf(line);
  for (const form of [...forms].sort((a, b) => b.command.length - a.command.length)) {
    const values = valuesFor(form, words);
    if (values) return { form, values };
  }
};

/** @type {(command: string, values: Values) => string} */
export const formAddress = (command, values) => `#/form/${command}?${new URLSearchParams(values)}`;

/**
 * Returns a link for each command in the advice that has a form. Placeholders stay empty.
 * @type {(advice: string) => HTMLElement[]}
 */
export const adviceLinks = (advice) =>
  advice
    .split(BETWEEN_COMMANDS)
    .filter((piece) => !PROSE.test(piece))
    .flatMap((piece) => formOf(piece) ?? [])
    .map(({ form, values }) => {
      const known = Object.fromEntries(
        Object.entries(values).filter(([, value]) => !PLACEHOLDER.test(value)),
      );
      return html(
        "a",
        { class: "advice", href: formAddress(form.command, known) },
        say("Open the form: {}", say(form.title)),
      );
    });
