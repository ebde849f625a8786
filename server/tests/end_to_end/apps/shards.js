// The application of shards.py for ioredis and node-redis, and a BullMQ producer and worker. The cluster clients have default settings.
// Usage: node shards.js NAME PORT,... TAG,... ACTIVITY,...

const { EventEmitter, once } = require("node:events");
const { appendFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");

const LOCK_TTL_MS = 3_600_000;
const INTERVAL_MS = 200;
const ADD = "return redis.call('SADD', KEYS[1], ARGV[1])";

const name = process.argv[2];
const [ports, tags, activityNames] = process.argv.slice(3).map((list) => list.split(","));
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));

const monotonicSeconds = () => Number(process.hrtime.bigint()) / 1e9;
const record = (event) => appendFileSync(process.env.JOURNAL, JSON.stringify({ client: name, ...event }) + "\n");
const recordError = (activity) => (error) => record({ activity, error: String(error) });

async function retry(activity, request) {
  for (;;) {
    try {
      return await request();
    } catch (error) {
      recordError(activity)(error);
      await sleep(INTERVAL_MS);
    }
  }
}

async function repeat(activity, tag, step) {
  for (let number = 0; ; number++) {
    const start = monotonicSeconds();
    const fields = await step(`${name}:${activity}:${number}`);
    const end = monotonicSeconds();
    record({ activity, tag, ...fields, end, ...(["pop", "subscribe"].includes(activity) ? {} : { seconds: end - start }) });
    await sleep(INTERVAL_MS);
  }
}

async function keepSending(activity, request) {
  for (;;) {
    await retry(activity, request);
    await sleep(2 * INTERVAL_MS);
  }
}

function ioredisCluster(options) {
  const { Cluster } = require("ioredis");
  return new Cluster(nodes, options).on("error", recordError("connection"));
}

// Each function connects, and returns the same methods. A command is an array whose second element is its key.
const libraries = {
  async ioredis() {
    const client = ioredisCluster();
    const lowerCase = (commands) => commands.map(([command, ...rest]) => [command.toLowerCase(), ...rest]);
    const execute = async (batch) => Promise.all((await batch.exec()).map(([error, reply]) => (error ? Promise.reject(error) : reply)));
    return {
      send: (command, ...rest) => client.call(command.toLowerCase(), ...rest),
      evaluate: (script, key, argument) => client.eval(script, 1, key, argument),
      search: async (index, query) => {
        const reply = await client.call("FT.SEARCH", index, query, "LIMIT", 0, 0);
        return reply.total_results ?? reply[reply.indexOf("total_results") + 1];
      },
      pipeline: (commands) => execute(client.pipeline(lowerCase(commands))),
      transaction: (commands) => execute(client.multi(lowerCase(commands))),
      subscribe(channel, listener) {
        // Without this option, ioredis sends SSUBSCRIBE to an arbitrary node.
        return (this.subscriber ??= ioredisCluster({ shardedSubscribers: true }))
          .on("smessage", (from, message) => from === channel && listener(message))
          .ssubscribe(channel);
      },
    };
  },

  async "node-redis"() {
    const client = require("redis").createCluster({ rootNodes: nodes.map((socket) => ({ socket })) });
    await client.on("error", recordError("connection")).on("sharded-channel-moved-error", recordError("subscribe")).connect();
    const send = (...command) => client.sendCommand(command[1], false, command);
    return {
      send,
      evaluate: (script, key, argument) => client.eval(script, { keys: [key], arguments: [argument] }),
      search: async (index, query) => (await client.ft.search(index, query, { LIMIT: { from: 0, size: 0 } })).total,
      pipeline: (commands) => Promise.all(commands.map((command) => send(...command))),
      transaction: (commands) => commands.reduce((multi, command) => multi.addCommand(command[1], false, command), client.multi()).exec(),
      subscribe: (channel, listener) => client.sSubscribe(channel, listener),
    };
  },
};

// Each function returns one step of its activity. shards.py describes them.
const activities = {
  write: (client, tag) => async (member) => {
    const lock = `{${tag}}:lock`;
    await retry("write", () => client.send("SET", lock, name, "NX", "PX", String(LOCK_TTL_MS)));
    const token = await retry("write", () => client.send("FENCE", lock, name));
    const start = monotonicSeconds();
    await retry("write", () => client.send("SADD", `{${tag}}:writes`, member));
    const held = [start, monotonicSeconds()];
    if (token) {
      const unlessReleased = (error) => (error.message.startsWith("FENCED") ? null : Promise.reject(error));
      await retry("write", () => client.send("FENCED", lock, String(token), "DEL", lock).catch(unlessReleased));
    }
    return { members: [member], token, held };
  },

  // A pipeline of ioredis must stay on one node, so the keys in other slots get separate commands.
  batch: (client, tag) => async (member) => {
    const writes = `{${tag}}:writes`;
    const keys = [0, 1].map((number) => `${tag}:${member}:${number}`);
    const members = ["pipeline", "script", "first", "second"].map((suffix) => `${member}:${suffix}`);
    await retry("batch", () => Promise.all(keys.map((key) => client.send("RPUSH", key, "element"))));
    const [, isMember] = await retry("batch", () => client.pipeline(["SADD", "SISMEMBER"].map((command) => [command, writes, members[0]])));
    await retry("batch", () => client.evaluate(ADD, writes, members[1]));
    await retry("batch", () => client.transaction(members.slice(2).map((it) => ["SADD", writes, it])));
    return { keys, members, is_wrong: !isMember };
  },

  async pop(client, tag) {
    const [list, blocking] = [`{${tag}}:${name}:pop`, await libraries[name]()];
    keepSending("pop", () => client.send("RPUSH", list, "element"));
    return async () => ({ is_wrong: (await retry("pop", () => blocking.send("BLPOP", list, "0")))[1] !== "element" });
  },

  async subscribe(client, tag) {
    const [channel, messages] = [`{${tag}}:${name}:subscribe`, new EventEmitter()];
    await retry("subscribe", () => client.subscribe(channel, (message) => messages.emit("message", message)));
    keepSending("subscribe", () => client.send("SPUBLISH", channel, "text"));
    return async () => ({ is_wrong: (await once(messages, "message"))[0] !== "text" });
  },

  search: (client) => async () => {
    const total = await retry("search", () => client.search("documents", "@number:[0 +inf]"));
    return { total, is_wrong: total !== Number(process.env.DOCUMENTS) };
  },
};

function runBullmq() {
  const { Queue, Worker } = require("bullmq");
  const connection = ioredisCluster();
  for (const tag of tags) {
    // A job whose delivery was lost runs once it counts as stalled. By default, that takes up to a minute.
    const stalledJobs = { lockDuration: 5000, stalledInterval: 1000, maxStalledCount: 100 };
    // A worker reconnects if its pop takes longer than this many seconds, and can then hang for ever, with a Redis Cluster too.
    const drainDelay = 600;
    new Worker(`{${tag}}`, async (job) => job.data, { connection, drainDelay, ...stalledJobs }).on("error", recordError("worker"));
    const queue = new Queue(`{${tag}}`, { connection }).on("error", recordError("job"));
    repeat("job", tag, async (id) => ({ job: (await retry("job", () => queue.add("job", id))).id }));
  }
}

async function runActivities() {
  const client = await libraries[name]();
  for (const tag of tags) {
    for (const activity of activityNames) repeat(activity, tag, await activities[activity](client, tag));
  }
}

name === "bullmq" ? runBullmq() : runActivities();
