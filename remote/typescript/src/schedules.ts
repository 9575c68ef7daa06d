import { RefusedError } from "./errors.js";
import type { Settings } from "./settings.js";

/** Stores the schedules of a worker's job kinds, which the server ticks. It can be repeated after any error. */
export async function storeSchedules(settings: Settings, signal: AbortSignal): Promise<void> {
  const { connection, kinds } = settings;
  const scope = { ...settings.scope, namespace: settings.scope.namespace || "default" };
  for (const [trigger, { schedule }] of kinds) {
    if (schedule === undefined) continue;
    try {
      if (schedule === false) await connection.call("removeSchedule", { scope, trigger }, { signal });
      else await connection.call("setSchedule", { scope, trigger, cron: schedule }, { signal });
    } catch (cause) {
      if (!(cause instanceof RefusedError)) throw cause;
      throw new RefusedError(`the schedule of ${trigger} is refused: ${cause.message}`, cause.type, { cause });
    }
  }
}
