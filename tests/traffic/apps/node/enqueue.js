// Reads a JSON list of [queue, name, seconds] from standard input, and adds these jobs to BullMQ.
const { json } = require("node:stream/consumers");
const { Queue } = require("bullmq");
const { Redis } = require("ioredis");

json(process.stdin).then(async (jobs) => {
  const connection = new Redis(process.env.REDIS_URL).setMaxListeners(0);
  for (const [queue, name, seconds] of jobs) {
    await new Queue(queue, { connection }).add(name, { seconds });
  }
  process.exit(0);
});
