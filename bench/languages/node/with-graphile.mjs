// Graphile Worker's side. The arguments are "migrate", "work" with an optional size of the local queue, or "record JOBS CALLERS".

import process from "node:process";

import { Logger, run, runMigrations } from "graphile-worker";

import { concurrency, database, recordOrders, report } from "./harness.mjs";

// By default it logs a line for each job, and the other sides don't.
const logger = new Logger(() => (level, message) => {
  if (level === "error" || level === "warning") {
    process.stderr.write(`${message}\n`);
  }
});

async function work(localQueueSize) {
  const batching = { localQueue: { size: localQueueSize }, completeJobBatchDelay: 0, failJobBatchDelay: 0 };
  const worker = {
    connectionString: database,
    concurrentJobs: concurrency,
    maxPoolSize: 10, // its default. On two cores, that is faster than the recommended concurrency + 2
    logger,
    ...(localQueueSize === undefined ? {} : batching),
  };
  const runner = await run({ preset: { worker }, taskList: { job: async (payload) => report(payload.number) } });
  await runner.promise;
}

function addJob(client, number) {
  return client.query("SELECT id FROM graphile_worker.add_job('job', $1)", [{ number }]);
}

const [command, ...values] = process.argv.slice(2);
if (command === "migrate") {
  await runMigrations({ connectionString: database, logger });
} else if (command === "work") {
  await work(...values.map(Number));
} else {
  await recordOrders(addJob, ...values.map(Number));
}
