// The BullMQ driver of run.py.
const { createHash } = require("crypto");
const { createInterface } = require("readline");
const { Queue, Worker } = require("bullmq");

const [role, port, name] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(port) };

async function check({ data, attemptsMade }) {
  const fails = data.flaky && attemptsMade === 0;
  console.log(`${fails ? "failed" : "ran"} ${data.id} ${createHash("sha1").update(data.body).digest("hex")}`);
  if (fails) throw new Error("planned");
}

async function produce() {
  const defaultJobOptions = { attempts: 2, backoff: 1000, removeOnComplete: true };
  const queue = new Queue(name, { connection, defaultJobOptions }).on("error", console.error);
  for await (const line of createInterface({ input: process.stdin })) {
    const jobs = JSON.parse(line);
    await (jobs.length === 1 ? queue.add("check", jobs[0]) : queue.addBulk(jobs.map((data) => ({ name: "check", data }))));
    console.log("sent");
  }
}

if (role === "worker") {
  new Worker(name, check, { connection, concurrency: 2 })
    .on("error", console.error)
    .on("stalled", (id) => console.error(`job ${id} has stalled`))
    .on("failed", (_, error) => error.message === "planned" || console.error(error));
} else {
  produce();
}
