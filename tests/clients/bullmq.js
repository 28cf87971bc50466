// Tests BullMQ, which uses a script for every step. Exits with 0 if jobs of each kind complete.
//     bullmq.js PORT OTHER     two slaves' pairs of one namespace with a {tag}
const assert = require("assert");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");

const TIMEOUT_MS = 120000;
const [here, there] = process.argv.slice(2).map((port) => ({ connection: { host: "127.0.0.1", port: Number(port) } }));

async function work(job) {
  if (job.name === "flaky" && job.attemptsMade === 0) throw new Error("once");
  return Object.values(await job.getChildrenValues()).reduce((sum, child) => sum + child, job.data.number);
}

async function main() {
  const [queue, flows] = [new Queue("sums", here), new FlowProducer(here)];
  const events = new QueueEvents("sums", { ...here, lastEventId: "0" });
  const worker = new Worker("sums", work, { ...there, concurrency: 4 });
  const options = { plain: {}, late: { delay: 200 }, urgent: { priority: 1 }, flaky: { attempts: 2, backoff: 50 } };
  const jobs = await queue.addBulk(Object.entries(options).map(([name, opts], number) => ({ name, data: { number }, opts })));
  const node = (number, children) => ({ name: "node", queueName: "sums", data: { number }, children });
  jobs.push((await flows.add(node(100, [node(20), node(3)]))).job);
  assert.deepStrictEqual(await Promise.all(jobs.map((job) => job.waitUntilFinished(events))), [0, 1, 2, 3, 123]);
  assert.strictEqual(await queue.getCompletedCount(), 7);
  await worker.close();
  await queue.obliterate();
  process.exit(0);
}

setTimeout(() => assert.fail("the jobs are not done"), TIMEOUT_MS);
main();
