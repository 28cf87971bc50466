// Tests a slave with node-memcached. Exits with 0 if every reply is as expected.
const assert = require("assert");
const { promisify } = require("util");
const Memcached = require("memcached");

const client = new Memcached(`127.0.0.1:${process.argv[2]}`);
const ask = (verb, ...words) => promisify(client[verb]).apply(client, words);

(async () => {
  const large = "0123456789".repeat(70000);
  assert.strictEqual(await ask("set", "large", large, 0), true);
  assert.strictEqual(await ask("get", "large"), large);
  assert.strictEqual(await ask("add", "k", "one", 0), true);
  await assert.rejects(ask("add", "k", "two", 0), /not stored/);
  assert.strictEqual(await ask("replace", "k", "three", 0), true);
  const { k, cas } = await ask("gets", "k");
  assert.strictEqual(k, "three");
  assert.strictEqual(await ask("cas", "k", "four", cas, 0), true);
  assert.strictEqual(await ask("cas", "k", "five", cas, 0), false);
  assert.ok(await ask("append", "k", "+") && await ask("prepend", "k", "-"));
  assert.strictEqual(await ask("get", "k"), "-four+");

  // The client stores a value's type in the flags.
  for (const value of [{ a: [1, 2] }, 2.5, Buffer.from([0, 1, 255])]) {
    await ask("set", "typed", value, 0);
    assert.deepStrictEqual(await ask("get", "typed"), value);
  }
  await ask("set", "n", 5, 0);
  assert.deepStrictEqual([await ask("incr", "n", 3), await ask("decr", "n", 10), await ask("incr", "none", 1)], [8, 0, false]);

  // Use all connections of the client's pool.
  const numbers = [...Array(200).keys()];
  await Promise.all(numbers.map((n) => ask("set", `many:${n}`, `${n}`, 0)));
  const found = await ask("getMulti", [...numbers, "none"].map((n) => `many:${n}`));
  assert.deepStrictEqual(found, Object.fromEntries(numbers.map((n) => [`many:${n}`, `${n}`])));

  assert.ok(await ask("touch", "k", 100) && await ask("del", "k"));
  assert.deepStrictEqual([await ask("del", "k"), await ask("get", "k")], [false, undefined]);
  assert.ok((await ask("version"))[0].version && (await ask("stats"))[0].pid);
  assert.ok(await ask("flush"));
  assert.strictEqual(await ask("get", "large"), undefined);
  client.end();
})().catch((error) => { console.error(error); process.exit(1); });
