// A BullMQ worker for the queue in its argument. Its job is the same as that of ../python/jobs.py.
const { setTimeout } = require("node:timers/promises");
const { Worker } = require("bullmq");
const { Redis } = require("ioredis");

const connection = new Redis(process.env.REDIS_URL, { maxRetriesPerRequest: null });
const redis = connection.duplicate();

async function work({ name, data: { seconds } }) {
  await redis.rpush("started", name);
  if (seconds) {
    await redis.blpop(`stopping:${process.env.TEMPS_INSTANCE}`, 0);
    await setTimeout(seconds * 1000);
  }
  await redis.rpush("finished", name);
}

const worker = new Worker(process.argv[2], work, { connection });
process.once("SIGTERM", async () => {
  await worker.close();
  process.exit(0);
});
