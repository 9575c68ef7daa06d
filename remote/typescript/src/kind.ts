import { check, checkOptions, flag, func, integer, milliseconds, name, object, type Rule } from "./check.js";
import type { Handler, JobOptions, Limit, RateLimit } from "./job.js";
import { toDuration } from "./time.js";

/** A job kind of a worker, with its part of each claim. */
export type Kind = ReturnType<typeof defineKind>;

const list: Rule = ["an array", Array.isArray];
const cron: Rule = ["a cron expression, or false to remove the stored one", (v) => v === false || name[1](v)];
const delay: Rule = [`a function or ${milliseconds(0)[0]}`, (v) => func[1](v) || milliseconds(0)[1](v)];
const rules = { attempts: integer(1), concurrency: integer(1), timeoutMs: milliseconds(1), rateLimit: object, limits: list };

export function defineKind(handler: Handler, options: JobOptions) {
  check("the handler", handler, func);
  checkOptions(options, { ...rules, schedule: cron, retryDelayMs: delay });
  const { attempts = 0, concurrency = 0, timeoutMs, rateLimit, limits, schedule, retryDelayMs } = options; // 0 is the server's default
  const definition = { attempts, concurrency, ...encodeRate(rateLimit) };
  return { handler, timeoutMs, schedule, retryDelayMs, definition, limits: limits?.map(encodeLimit) };
}

function encodeLimit(limit: Limit) {
  checkOptions(limit, { name, concurrency: integer(1, 10_000), rateLimit: object, perKey: flag });
  return { name: limit.name, concurrency: limit.concurrency ?? 0, perKey: limit.perKey ?? false, ...encodeRate(limit.rateLimit) };
}

function encodeRate(rate: RateLimit | undefined) {
  if (!rate) return {};
  checkOptions(rate, { count: integer(1), periodMs: milliseconds(1), burst: integer(0) });
  check("periodMs", rate.periodMs, milliseconds(1));
  return { rateLimit: { count: rate.count, period: toDuration(rate.periodMs), burst: rate.burst ?? 0 } };
}
