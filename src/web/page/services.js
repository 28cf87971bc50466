// Shows a cluster's applications and backups, with links to the forms that change them.

import { formAddress } from "./commands.js";
import { card, html, link, table } from "./dom.js";
import { clock, duration, say } from "./words.js";

/** @type {(cluster: string, actions: [title: string, command: string, values?: Values][]) => HTMLElement} */
export const actions = (cluster, all) =>
  html(
    "span",
    { class: "actions" },
    all.map(([title, command, values]) => [
      link(formAddress(command, { "--name": cluster, ...values }), say(title)),
      " ",
    ]),
  );

/** @type {(cluster: Cluster) => HTMLElement} */
export const applicationsCard = ({ name, applications }) =>
  card(
    say("Applications"),
    applications.length > 0 &&
      table(
        ["Application", "Namespace", "Address", "Access", "Quota", "Hosts", ""].map((title) => say(title)),
        applications.map((it) => [
          it.application,
          it.namespace,
          it.addresses.join(", "),
          it.access,
          it.quota ?? "–",
          it.hosts.join(", "),
          actions(name, [
            ["Change", "modify app", { "": it.namespace }],
            ["Restore keys", "restore --into-live", { "--namespace": it.namespace }],
            ["Remove", "unregister app", { "": it.namespace }],
          ]),
        ]),
      ),
    actions(name, [["Register an application", "register app"]]),
  );

/** @type {(ms: Amount) => string} */
const time = (ms) => (ms == null ? "–" : clock(ms / 1000, "medium"));

/** @type {(cluster: Cluster) => HTMLElement} */
export const backupsCard = ({ name, backups }) =>
  card(
    say("Backups"),
    backups
      ? table(
          ["Place of backups", "Every", "Last backup", "Changes stored until", "Last test"].map((it) =>
            say(it),
          ),
          [
            [
              backups.place,
              duration(backups.every_s),
              ...[backups.backup_ms, backups.changes_ms, backups.test_ms].map(time),
            ],
          ],
        )
      : html("p", {}, say("No backup node makes backups.")),
    actions(name, [
      [backups ? "Change" : "Enable backups", "backup enable"],
      ["List backups", "backup list"],
    ]),
  );
