// Fetches the choices that a field offers, such as the servers of a cluster or the backups in a place.

import { ask } from "./api.js";
import { clock, say } from "./words.js";

/**
 * Returns the JSON output of a listing command. `../listings.rs` names the allowed commands.
 * @type {<Row>(command: string, values?: Values) => Promise<Row[]>}
 */
const list = (command, values = {}) => ask("list", [command, values]);

/** @type {(value: string | number, ...details: (string | null)[]) => Choice} */
const choice = (value, ...details) => ({
  value: String(value),
  text: [value, ...details].filter((part) => part !== "" && part !== null).join(" · "),
});

/**
 * The sources of fields that accept only existing things. The choices depend on the field `dependsOn`.
 * @type {Record<string, Source>}
 */
export const SOURCES = {
  servers: {
    dependsOn: "--name",
    load: async (name) => {
      /** @type {Server[]} */
      const servers = name
        ? /** @type {Cluster} */ (await ask(`cluster/${encodeURIComponent(name)}`)).servers
        : [];
      return servers.map((it) => ({
        ...choice(`No.${it.number}`, it.address, say(it.state)),
        value: `${it.number}`,
      }));
    },
  },
  slaves: {
    load: async () => {
      /** @type {SlaveRow[]} */
      const rows = await list("show slave");
      return rows.map((it) => choice(it.id, it.host, it.cluster));
    },
  },
  pairs: {
    dependsOn: "--id",
    load: async (id) => {
      /** @type {PairRow[]} */
      const rows = id ? await list("show pair", { "--id": id }) : [];
      return rows.map((it) => choice(it.listen, it.protocol, it["name space"]));
    },
  },
  backups: {
    dependsOn: "--from",
    load: async (place) => {
      /** @type {BackupRow[]} */
      const rows = await list("backup list", { "--from": place });
      return rows
        .sort((a, b) => b.time.localeCompare(a.time))
        .map((it) =>
          choice(
            it.backup,
            it.cluster,
            it.time && clock(Date.parse(it.time) / 1000, "medium"),
            it.description,
          ),
        );
    },
  },
  tokens: {
    dependsOn: "--name",
    load: async (name) => {
      /** @type {TokenRow[]} */
      const rows = name ? await list("token list", { "--name": name }) : [];
      return rows.map((it) => choice(it.id, it.label, it.state));
    },
  },
};
