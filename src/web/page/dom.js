// Builds elements. A string always becomes text: the page's policy forbids parsing any as HTML.

/** @type {(content: Content) => (Node | string)[]} */
const flat = (content) => {
  if (Array.isArray(content)) return content.flatMap(flat);
  if (content === false || content == null) return [];
  return [content instanceof Node ? content : String(content)];
};

/** @type {<E extends Element>(element: E, attributes: Attributes, content: Content) => E} */
const fill = (element, attributes, content) => {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false && value !== undefined) element.setAttribute(name, String(value));
  }
  element.append(...flat(content));
  return element;
};

/**
 * @type {<K extends keyof HTMLElementTagNameMap>(tag: K, attributes?: Attributes, ...content: Content[])
 *   => HTMLElementTagNameMap[K]}
 */
export const html = (tag, attributes = {}, ...content) =>
  fill(document.createElement(tag), attributes, content);

/** @type {(tag: string, attributes: Attributes, ...content: Content[]) => SVGElement} */
export const svg = (tag, attributes, ...content) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, content);

/** @type {(old: Element, fresh: Element) => void} */
const patch = (old, fresh) => {
  const [present, wanted] = [[...old.childNodes], [...fresh.childNodes]];
  present.slice(wanted.length).forEach((node) => node.remove());
  wanted.forEach((node, at) => {
    const there = present[at];
    if (!there) return old.append(node);
    if (there.isEqualNode(node)) return;
    if (!(there instanceof Element && node instanceof Element) || there.tagName !== node.tagName) {
      return there.replaceWith(node);
    }
    for (const name of there.getAttributeNames()) if (!node.hasAttribute(name)) there.removeAttribute(name);
    for (const { name, value } of node.attributes) there.setAttribute(name, value);
    patch(there, node);
  });
};

/**
 * Changes only what differs, so that focus, selection and animations stay. Listeners are not carried over.
 * @type {(place: Element, ...content: Content[]) => void}
 */
export const show = (place, ...content) => patch(place, html("div", {}, content));

/** @type {(head: Content[], rows: Content[][]) => HTMLElement} */
export const table = (head, rows) =>
  html(
    "div",
    { class: "scrolls", tabindex: 0 },
    html(
      "table",
      {},
      html(
        "thead",
        {},
        html(
          "tr",
          {},
          head.map((cell) => html("th", { scope: "col" }, cell)),
        ),
      ),
      html(
        "tbody",
        {},
        rows.map((row) =>
          html(
            "tr",
            {},
            // On a narrow screen, the style sheet prints the label above the cell.
            row.map((cell, at) =>
              html("td", { "data-label": html("th", {}, head[at]).textContent ?? "" }, cell),
            ),
          ),
        ),
      ),
    ),
  );

/** @type {(title: Content, ...content: Content[]) => HTMLElement} */
export const card = (title, ...content) => html("section", {}, html("h2", {}, title), content);

/** @type {(href: string, text: Content) => HTMLElement} */
export const link = (href, text) => html("a", { href, "aria-current": location.hash === href }, text);

/**
 * Returns a node's colour. It is never red, which marks what is lost.
 * @type {(number: number) => string}
 */
export const colour = (number) =>
  `oklch(${[0.62, 0.76, 0.69][number % 3]} 0.14 ${80 + ((175 + number * 97) % 255)})`;

/** @type {(fill: string) => SVGElement} */
export const dot = (fill) =>
  svg("svg", { class: "dot", viewBox: "-1 -1 2 2" }, svg("circle", { r: 1, fill }));
