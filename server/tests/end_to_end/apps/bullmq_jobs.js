// Usage: bullmq_jobs.js URL record|hold NAME... adds a job for each name, and bullmq_jobs.js URL work COUNT completes COUNT jobs.
// The jobs behave like those of journal.py.
const fs = require("node:fs");
const path = require("node:path");
const { setTimeout } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const [url, action, ...rest] = process.argv.slice(2);
const options = { connection: { url } };
const record = (name) => fs.appendFileSync(process.env.JOURNAL, `${name}\n`);

async function hold(name) {
  record(`started ${name}`);
  while (!fs.existsSync(path.join(path.dirname(process.env.JOURNAL), name))) await setTimeout(100);
  record(name);
}

async function add() {
  const queue = new Queue("mail", options);
  // Delayed and prioritized jobs wait in sorted sets.
  const kinds = [{}, { delay: 1 }, { priority: 1 }];
  await queue.addBulk(rest.map((name, number) => ({ name: action, data: { name }, opts: kinds[number % 3] })));
  await queue.close();
}

function work() {
  let left = Number(rest[0]);
  const worker = new Worker("mail", async (job) => ({ record, hold })[job.name](job.data.name), options);
  worker.on("error", console.error);
  worker.on("completed", () => --left === 0 && worker.close());
}

(action === "work" ? work : add)();
