// Usage: bullmq_jobs.js PORT add|work COUNT. Adds COUNT jobs, or prints the data of each job until it has run COUNT of them.
const { Queue, Worker } = require("bullmq");

const [port, action, count] = process.argv.slice(2);
const options = { connection: { host: "127.0.0.1", port: Number(port) } };

async function add() {
  const queue = new Queue("mail", options);
  // Delayed and prioritized jobs wait in sorted sets.
  const kinds = [{}, { delay: 1 }, { priority: 1 }];
  await queue.addBulk(Array.from({ length: Number(count) }, (_, number) => ({ name: "send", data: { number }, opts: kinds[number % 3] })));
  await queue.close();
}

function work() {
  let left = Number(count);
  const worker = new Worker("mail", async (job) => console.log(job.data.number), options);
  worker.on("completed", () => --left === 0 && worker.close());
}

({ add, work })[action]();
