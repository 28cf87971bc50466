// Two servers of socket.io and two rate limiters: exits with 0 if each sees what the other does.
//     sockets.js PORT OTHER     two slaves' pairs of one namespace with a {tag}
const assert = require("assert");
const Redis = require("ioredis");
const { Server } = require("socket.io");
const { createAdapter } = require("@socket.io/redis-adapter");
const { RateLimiterRedis } = require("rate-limiter-flexible");

const TIMEOUT_MS = 120000;
const clients = process.argv.slice(2).map((port) => new Redis(Number(port), "127.0.0.1"));

async function serve(client) {
  const subscriber = client.duplicate();
  const server = new Server({ adapter: createAdapter(client, subscriber) });
  await subscriber.ping();
  return server;
}

async function main() {
  const [here, there] = await Promise.all(clients.map(serve));
  const heard = new Promise((resolve) => there.on("news", resolve));
  here.serverSideEmit("news", { number: 7 });
  assert.deepStrictEqual(await heard, { number: 7 });

  const [one, other] = clients.map((storeClient) => new RateLimiterRedis({ storeClient, points: 2, duration: 3600 }));
  await one.delete("user");
  await one.consume("user");
  await other.consume("user");
  await assert.rejects(one.consume("user"), { consumedPoints: 3 });
  process.exit(0);
}

setTimeout(() => assert.fail("nothing was heard"), TIMEOUT_MS);
main();
