// The application of shards.py for ioredis and node-redis, and a BullMQ producer and worker. The cluster clients have default settings.
// Usage: node shards.js NAME PORT,PORT... TAG...

const { appendFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");

const LOCK_TTL_MS = 600_000;
const INTERVAL_MS = 100;

const [name, ports, ...tags] = process.argv.slice(2);
const nodes = ports.split(",").map((port) => ({ host: "127.0.0.1", port: Number(port) }));

const log = (error) => console.log(String(error));
const monotonicSeconds = () => Number(process.hrtime.bigint()) / 1e9;
const record = (event) => appendFileSync(process.env.JOURNAL, JSON.stringify({ client: name, ...event }) + "\n");

async function retry(request) {
  for (;;) {
    try {
      return await request();
    } catch (error) {
      log(error);
      await sleep(INTERVAL_MS);
    }
  }
}

async function repeat(step) {
  for (let number = 0; ; number++) {
    await step(`${name}:${number}`);
    await sleep(INTERVAL_MS);
  }
}

// `send(command, key, ...arguments)` sends one command.
async function write(send, tag, id) {
  const lock = `{${tag}}:lock`;
  await retry(() => send("SET", lock, name, "NX", "PX", String(LOCK_TTL_MS)));
  const token = await retry(() => send("FENCE", lock, name));
  const start = monotonicSeconds();
  await retry(() => send("SADD", `{${tag}}:writes`, id));
  record({ tag, id, token, start, end: monotonicSeconds() });
  if (token) {
    const unlessReleased = (error) => (error.message.startsWith("FENCED") ? null : Promise.reject(error));
    await retry(() => send("FENCED", lock, String(token), "DEL", lock).catch(unlessReleased));
  }
}

function ioredisCluster() {
  const { Cluster } = require("ioredis");
  return new Cluster(nodes).on("error", log);
}

const applications = {
  async ioredis() {
    const client = ioredisCluster();
    for (const tag of tags) repeat((id) => write((...command) => client.call(...command), tag, id));
  },

  async "node-redis"() {
    const client = require("redis").createCluster({ rootNodes: nodes.map((socket) => ({ socket })) });
    await client.on("error", log).connect();
    for (const tag of tags) repeat((id) => write((...command) => client.sendCommand(command[1], false, command), tag, id));
  },

  async bullmq() {
    const { Queue, Worker } = require("bullmq");
    const connection = ioredisCluster();
    for (const tag of tags) {
      // A job whose delivery was lost runs once it counts as stalled. By default, that takes up to a minute.
      const stalledJobs = { lockDuration: 2000, stalledInterval: 1000, maxStalledCount: 100 };
      // A worker reconnects if its pop takes longer than this many seconds, and can then hang for ever, with a Redis Cluster too.
      const drainDelay = 600;
      new Worker(`{${tag}}`, async (job) => job.data, { connection, drainDelay, ...stalledJobs }).on("error", log);
      const queue = new Queue(`{${tag}}`, { connection }).on("error", log);
      repeat(async (id) => {
        const job = await retry(() => queue.add("job", id));
        record({ tag, id: job.id });
      });
    }
  },
};

applications[name]();
