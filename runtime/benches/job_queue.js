// The BullMQ part of `runtime/benches/applications`: node job_queue.js DKC_PORT REDIS_PORT REDIS_PID DKC_PID….
// Each rate is the median of three runs in which one worker finishes 2,000 jobs, 50 at a time.
// With only DKC_PORT, it prints one run as JSON, for `runtime/benches/transactions`.
// @ts-check
const { randomBytes } = require("node:crypto");
const { readFileSync } = require("node:fs");
const { Queue, Worker } = require("bullmq");

const [JOBS, BACKLOG, RUNS, PORTION] = [2000, 50000, 3, 1000];
const [ourPort, theirPort, theirPid, ...ourPids] = process.argv.slice(2).map(Number);
const ports = [ourPort, theirPort];
const pids = [ourPids, [theirPid]];
const MICROSECONDS_PER_TICK = 10000;

/** Returns the processor time of a process in microseconds. @param {number} pid */
function processorTime(pid) {
  const fields = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ");
  return (Number(fields[11]) + Number(fields[12])) * MICROSECONDS_PER_TICK;
}

/** @param {Queue} queue @param {number} count */
async function add(queue, count) {
  const job = () => ({ name: "job", data: randomBytes(100).toString("base64"), opts: { removeOnComplete: true } });
  for (let added = 0; added < count; added += PORTION) await queue.addBulk(Array.from({ length: PORTION }, job));
}

/**
 * Returns the jobs finished per second, then the processor time for one job in the worker and in each process.
 * @param {Queue} queue @param {number[]} processes
 */
async function work(queue, processes) {
  await add(queue, JOBS);
  const worker = new Worker(queue.name, async () => {}, { connection: queue.opts.connection, concurrency: 50 });
  const measured = [process.pid, ...processes];
  const [began, before] = [performance.now(), measured.map(processorTime)];
  let done = 0;
  await new Promise((resolve, reject) => worker.on("error", reject).on("completed", () => ++done === JOBS && resolve(done)));
  const seconds = (performance.now() - began) / 1000;
  const costs = measured.map((pid, place) => (processorTime(pid) - before[place]) / JOBS);
  await worker.close();
  return [JOBS / seconds, ...costs];
}

/** @param {string} name @param {Queue[]} queues */
async function compare(name, queues) {
  /** @type {number[][][]} */
  const runs = [[], []];
  for (let run = 0; run < RUNS; run++) for (const side of [0, 1]) runs[side].push(await work(queues[side], pids[side]));
  const [[ours, ...ourCosts], [theirs, ...theirCosts]] = runs.map((all) => all.sort((a, b) => a[0] - b[0])[RUNS >> 1]);
  console.log(`${name}: ${ours.toFixed(0)} jobs/s, Redis ${theirs.toFixed(0)} jobs/s, ${(ours / theirs).toFixed(2)}x`);
  console.log(`  microseconds for a job in the worker, slave and servers: ${ourCosts}; in the worker and Redis: ${theirCosts}`);
}

async function main() {
  const queues = ports.map((port) => new Queue("bench", { connection: { host: "127.0.0.1", port } }));
  await compare("BullMQ", queues);
  for (const queue of queues) await add(queue, BACKLOG);
  await compare(`BullMQ with ${BACKLOG} jobs waiting`, queues);
  for (const [side, queue] of queues.entries()) {
    const [waiting, began] = [await queue.getWaitingCount(), performance.now()];
    await queue.drain();
    const seconds = ((performance.now() - began) / 1000).toFixed(1);
    console.log(`drain() of ${waiting} jobs in ${["dkc", "Redis"][side]}: ${seconds} s, ${await queue.getWaitingCount()} left`);
    await queue.close();
  }
}

async function runOnce() {
  const queue = new Queue("bench", { connection: { host: "127.0.0.1", port: ourPort } });
  const [rate] = await work(queue, []);
  console.log(JSON.stringify({ requests: JOBS, seconds: JOBS / rate }));
  await queue.close();
}

if (theirPort) main();
else runOnce();
