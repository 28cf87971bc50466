// Sends requests to the shell, and warns while it does not answer, so that stale figures do not look current.

import { html, show } from "./dom.js";
import { say } from "./words.js";

const LATE_MS = 8000;
const PAUSE_MAX_MS = 30000;

/** @type {Map<unknown, string>} */
const notices = new Map();

/** @type {(source: unknown, text?: string) => void} */
export const notice = (source, text) => {
  if (text) notices.set(source, say(text));
  else notices.delete(source);
  const place = /** @type {Element} */ (document.getElementById("notices"));
  show(
    place,
    [...new Set(notices.values())].map((line) => html("p", {}, line)),
  );
};

/** @type {(error: unknown) => string} */
export const reason = (error) => (error instanceof Error ? error.message : String(error));

/** @type {<T>(path: string, body?: unknown, signal?: AbortSignal) => Promise<T>} */
export const ask = async (path, body, signal) => {
  const method = body === undefined ? "GET" : "POST";
  const response = await fetch(path, { method, body: JSON.stringify(body), signal }).catch(() => null);
  if (!response) throw new Error("dkc web does not answer. What you see is old.");
  if (!response.ok) throw new Error(await response.text());
  return response.json();
};

/** @type {(ms: number) => Promise<void>} */
const sleep = (ms) => new Promise((wake) => setTimeout(wake, ms));

/**
 * Polls while the page is visible, until aborted. A slow reply lengthens the pause, to spare the hosts.
 * @type {<T>(path: string, pauseMs: number, signal: AbortSignal, take: (answer: T) => void) => Promise<void>}
 */
export const follow = async (path, pauseMs, signal, take) => {
  signal.addEventListener("abort", () => notice(take));
  while (!signal.aborted) {
    const began = performance.now();
    const late = setTimeout(() => notice(take, "Hosts are slow to answer. What you see is old."), LATE_MS);
    try {
      take(await ask(path, undefined, signal));
      notice(take);
    } catch (error) {
      if (!signal.aborted) notice(take, reason(error));
    }
    clearTimeout(late);
    await sleep(Math.min(PAUSE_MAX_MS, Math.max(pauseMs, performance.now() - began)));
    while (document.hidden) await sleep(250);
  }
};
