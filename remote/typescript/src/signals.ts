import { sleep } from "./time.js";

const stopSignals = ["SIGTERM", "SIGINT"] as const;

/** A wrapper such as npm or uv passes on a signal that the whole process group has got already. */
const copyWithinMs = 500;
/** A supervisor can answer the Ctrl-C that it has got too with a SIGTERM. */
const answerWithinMs = 100;

/**
 * Calls `stop` at SIGTERM or SIGINT. It then stops listening, so that a second signal kills the process, but only after
 * the time in which a copy of the first one can come.
 *
 * Await the function that it returns when the worker has stopped. That waits for the rest of this time, because a copy
 * would otherwise kill the program while it cleans up.
 */
export function stopAtSignal(stop: () => void): () => Promise<void> {
  let forgotten: Promise<unknown> | undefined;
  const onSignal = (first: NodeJS.Signals): void => {
    stop();
    forgotten ??= Promise.all(stopSignals.map((signal) => forgetAfter(signal, signal === first ? copyWithinMs : answerWithinMs)));
  };
  const forgetAfter = async (signal: NodeJS.Signals, ms: number): Promise<void> => {
    await sleep(ms);
    process.off(signal, onSignal);
  };
  for (const signal of stopSignals) process.on(signal, onSignal);
  return async () => {
    if (forgotten) await forgotten;
    for (const signal of stopSignals) process.off(signal, onSignal);
  };
}
