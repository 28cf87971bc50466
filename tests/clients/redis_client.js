// Tests a slave with node-redis. Exits with 0 if every reply is as expected.
// The arguments are the ports of a spread namespace and of a one-slot namespace, and the package's name.
const assert = require("assert");
const redis = require(process.argv[4]);

const url = `redis://127.0.0.1:${process.argv[2]}`;

// node-redis 4 keeps a cursor in a Number, so a scan whose cursors have more than 53 bits never ends.
async function checkIterators(client) {
  const names = [...Array(1500).keys()].map((n) => `{scan}${n}`);
  await client.mSet(names.flatMap((name) => [name, "v"]));
  await client.hSet("{scan}-hash", new Map(names.map((name) => [name, "v"])));
  await client.sAdd("{scan}-set", names);
  await client.zAdd("{scan}-sorted", names.map((value, score) => ({ score, value })));
  // Count the calls, because a scan that does not end may return no names.
  const callsMax = 500 + (await client.dbSize()) / 100;
  for (const command of ["scan", "hScan", "sScan", "zScan"]) {
    const send = client[command].bind(client);
    let calls = 0;
    client[command] = (...all) => { assert.ok(++calls < callsMax, `${command} does not end`); return send(...all); };
  }
  for (const [iterator, nameOf] of [
    [client.scanIterator({ MATCH: "{scan}[0-9]*", COUNT: 100 }), (key) => key],
    [client.hScanIterator("{scan}-hash"), (pair) => pair.field],
    [client.sScanIterator("{scan}-set"), (member) => member],
    [client.zScanIterator("{scan}-sorted"), (member) => member.value],
  ]) {
    const found = [];
    // Since node-redis 5, an iterator yields whole pages.
    for await (const items of iterator) found.push(...[items].flat().map(nameOf));
    assert.deepStrictEqual(found.sort(), [...names].sort());
  }
  await client.del([...names, "{scan}-hash", "{scan}-set", "{scan}-sorted"]);
}

(async () => {
  const client = redis.createClient({ url });
  client.on("error", (error) => { throw error; });
  await client.connect();
  assert.strictEqual(await client.ping(), "PONG");
  // The test runs once for each release of the package.
  await client.del(["{j}k", "{j}n", "{j}h", "{j}z", "{j}bytes"]);
  assert.strictEqual(await client.set("{j}k", "v", { NX: true, PX: 100000 }), "OK");
  assert.strictEqual(await client.set("{j}k", "w", { NX: true }), null);
  assert.ok(await client.pTTL("{j}k") > 90000);

  // These commands are sent together as one pipeline.
  const all = await Promise.all([...Array(500).keys()].map((n) => client.set(`node:${n}`, `${n}`).then(() => client.get(`node:${n}`))));
  assert.deepStrictEqual(all, [...Array(500).keys()].map(String));
  const answers = await client.multi().incr("{j}n").hSet("{j}h", { a: "1", b: "2" }).hGetAll("{j}h").exec();
  assert.strictEqual(JSON.stringify(answers), JSON.stringify([1, 2, { a: "1", b: "2" }]));

  // A transaction on a separate connection loses a race with another write.
  const waiter = client.duplicate();
  await waiter.connect();
  await waiter.watch("{j}n");
  await client.set("{j}n", "10");
  await assert.rejects(waiter.multi().incr("{j}n").exec(), redis.WatchError);

  const popped = waiter.blPop("{j}jobs", 20);
  await client.rPush("{j}jobs", "job");
  assert.strictEqual((await popped).element, "job");

  const found = new Set();
  for await (const keys of client.scanIterator({ MATCH: "node:*", COUNT: 50 })) [keys].flat().forEach((key) => found.add(key));
  assert.strictEqual(found.size, 500);
  await client.zAdd("{j}z", [{ score: 1, value: "one" }, { score: 2.5, value: "two" }]);
  assert.strictEqual((await client.zRangeWithScores("{j}z", 0, -1))[1].score, 2.5);
  const bytes = Buffer.from([0, 255, 13, 10]);
  await client.set("{j}bytes", bytes);
  const asBuffer = redis.commandOptions
    ? client.get(redis.commandOptions({ returnBuffers: true }), "{j}bytes")
    : client.withTypeMapping({ [redis.RESP_TYPES.BLOB_STRING]: Buffer }).get("{j}bytes");
  assert.deepStrictEqual(await asBuffer, bytes);
  await assert.rejects(client.lPush("{j}k", "x"), /WRONGTYPE/);
  await checkIterators(client);
  const oneSlot = redis.createClient({ url: `redis://127.0.0.1:${process.argv[3]}` });
  await oneSlot.connect();
  await checkIterators(oneSlot);
  await oneSlot.quit();
  await waiter.quit();
  await client.quit();
})().catch((error) => { console.error(error); process.exit(1); });
