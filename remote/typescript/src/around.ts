import type { Around, Job } from "./job.js";

/**
 * Calls a handler through the worker's hook. A mistake in the hook must not complete a job whose work has failed, has
 * not begun or is still under way. So this waits for the handler whether or not the hook does, and an error that the
 * hook drops still counts.
 */
export async function callAround(around: Around, job: Job, handle: () => Promise<void>): Promise<void> {
  const call: { handling?: Promise<void>; isOver?: true } = {};
  const next = (): Promise<void> => {
    if (call.handling || call.isOver) throw new TypeError("around must call next once, before it returns");
    call.handling = handle();
    call.handling.catch(() => undefined); // Node would end the process if the hook left a rejection unhandled
    return call.handling;
  };
  try {
    await around(job, next);
  } finally {
    call.isOver = true;
    await Promise.allSettled([call.handling]);
  }
  if (!call.handling) throw new TypeError("around has returned without calling next, so the handler has not run");
  await call.handling;
}
