// The Cluster and Sentinel modes of ioredis. The arguments and the procedure are those of discovery.py.
const assert = require("assert");
const fs = require("fs");
const Redis = require("ioredis");

const TIMEOUT_MS = 120000;
const [authority, clusterPassword, password, host] = process.argv.slice(2);
const tls = { ca: fs.readFileSync(authority) };

async function count(client) {
  // ioredis reports each lost connection, and then repeats the command.
  client.on("error", () => {});
  for (let last = 0, afterTheKill = 0; afterTheKill < 20; ) {
    afterTheKill += Number(fs.existsSync("killed"));
    const value = await client.incr("ioredis");
    assert.ok(value > last, "an acknowledged write is lost");
    last = value;
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
  client.disconnect();
}

// Reads the counter from the replica, which is the host that survives.
async function follow(client) {
  client.on("error", () => {});
  for (let last = 0, afterTheKill = 0; afterTheKill < 5; ) {
    afterTheKill += Number(fs.existsSync("killed"));
    const value = Number(await client.get("ioredis"));
    assert.ok(value >= last && (value > 0 || !afterTheKill), "a read is stale");
    last = value;
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
  client.disconnect();
}

setTimeout(() => assert.fail("the clients are stuck"), TIMEOUT_MS).unref();
// Both know only the first host, and learn of the second one from it.
const cluster = new Redis.Cluster([{ host, port: 7000 }], { redisOptions: { password: clusterPassword, tls } });
const sentinel = new Redis({
  sentinels: [{ host, port: 26379 }],
  name: "main",
  db: 2,
  password,
  sentinelPassword: password,
  tls,
  sentinelTLS: tls,
  enableTLSForSentinelMode: true,
});
const replica = sentinel.duplicate({ role: "slave" });
// The test kills a slave once the counters rise, so they wait until the replica is connected.
replica
  .ping()
  .then(() => Promise.all([count(cluster), count(sentinel), follow(replica)]))
  .catch((error) => { console.error(error); process.exit(1); });
