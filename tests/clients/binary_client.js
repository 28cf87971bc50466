// Tests a slave with memjs, which speaks only memcached's binary protocol. Exits with 0 if every reply is as expected.
const assert = require("node:assert/strict");
const memjs = require("memjs");

const client = memjs.Client.create(`127.0.0.1:${process.argv[2]}`, { retries: 0, timeout: 60 });

async function main() {
  assert.equal(await client.set("js:b", "first", { expires: 600 }), true);
  assert.equal((await client.get("js:b")).value.toString(), "first");
  assert.equal((await client.get("js:none")).value, null);
  assert.equal(await client.add("js:b", "second", {}), false);
  assert.equal(await client.replace("js:none", "x", {}), false);
  assert.equal(await client.append("js:b", ", second"), true);
  assert.equal((await client.get("js:b")).value.toString(), "first, second");
  assert.equal((await client.increment("js:count", 5, { initial: 40, expires: 600 })).value, 40);
  assert.equal((await client.increment("js:count", 5, {})).value, 45);
  assert.equal((await client.decrement("js:count", 100, {})).value, 0);
  assert.equal(await client.touch("js:b", 1000), true);
  const large = Buffer.alloc(900_000, "x");
  assert.equal(await client.set("js:large", large, {}), true);
  assert.deepEqual((await client.get("js:large")).value, large);
  assert.equal(await client.delete("js:b"), true);
  assert.equal(await client.delete("js:b"), false);
  const together = await Promise.all([...Array(200).keys()].map((n) => client.set(`js:${n}`, `${n}`, {})));
  assert.ok(together.every((stored) => stored));
  client.close();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
