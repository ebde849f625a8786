// The role `web` of production.py for ioredis, with default settings.

const { appendFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");

async function main() {
  const client = new Redis({ host: "redis" });
  for (let number = 0; ; number++) {
    const event = { id: `${process.env.CLIENT_ID}:${number}`, start: Date.now() / 1000 };
    try {
      await client.set(`page:${event.id}`, "p".repeat(1000), "EX", 3600);
      await client.get(`page:${event.id}`);
      await client.rpush(`order:${event.id}`, event.id);
    } catch (error) {
      event.error = String(error);
      event.is_reply = error.name === "ReplyError" && !error.message.startsWith("LOADING");
    }
    appendFileSync(process.env.JOURNAL, JSON.stringify({ ...event, end: Date.now() / 1000 }) + "\n");
    await sleep(50);
  }
}

main();
