// What both sides share: the settings from BenchmarkLanguages, the reports to it, and the caller's transaction.

import { once } from "node:events";
import { performance } from "node:perf_hooks";
import process from "node:process";
import { setInterval } from "node:timers";

import pg from "pg";

export const database = process.env.BENCH_DATABASE;
export const concurrency = Number(process.env.BENCH_CONCURRENCY);

let reports = "";

/** Notes a job's number and the time. They are printed later, which saves each job a system call. */
export function report(number) {
  const microseconds = Math.round((performance.timeOrigin + performance.now()) * 1000);
  reports += `${number} ${microseconds}\n`;
}

/** Commits each job with a row of the caller's. Each caller has a connection. */
export async function recordOrders(recordJob, jobs, callers) {
  async function call(first) {
    const client = new pg.Client(database);
    await client.connect();
    for (let number = first; number < jobs; number += callers) {
      await client.query("BEGIN");
      await client.query("INSERT INTO orders (id) VALUES ($1)", [number]);
      await recordJob(client, number);
      await client.query("COMMIT");
      report(number);
    }
    await client.end();
  }

  await Promise.all(Array.from({ length: callers }, (_, first) => call(first)));
  await once(process.stdin.resume(), "end"); // the benchmark reads the processor time of a living process
}

function printReports() {
  if (reports !== "") {
    process.stdout.write(reports);
    reports = "";
  }
}

setInterval(printReports, 10).unref();
process.on("exit", printReports);
