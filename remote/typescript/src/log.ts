import { inspect } from "node:util";

/**
 * Gets what needs attention. `console`, pino and winston fit. If there is an error, the field `err` has it, and `error` and `stack`
 * have its text.
 */
export type Logger = Record<"warn" | "error", (fields: Record<string, unknown>, message: string) => void>;

export type Log = (level: keyof Logger, message: string, fields: Record<string, unknown>) => void;

/** The order of arguments in which winston keeps both. */
type MessageFirst = Record<keyof Logger, (message: unknown, fields: unknown) => void>;

export function logTo(logger: Logger): Log {
  return (level, message, fields) => {
    try {
      if (logger === console) console[level](`countersign: ${message}`, fields);
      else if ("transports" in logger) (logger as MessageFirst)[level](message, withErrorText(fields));
      else logger[level](withErrorText(fields), message);
    } catch {
      // A logger that fails must not keep a job from being settled.
    }
  };
}

/** JSON has neither the message nor the stack of an `Error`. */
function withErrorText(fields: Record<string, unknown>): Record<string, unknown> {
  const { err } = fields;
  if (err === undefined) return fields;
  return { ...fields, error: describeError(err), ...(err instanceof Error && { stack: err.stack }) };
}

/** The text that operators see. It leaves out the properties of an error, where HTTP clients keep their credentials. */
export function describeError(error: unknown, depth = 0): string {
  try {
    if (!(error instanceof Error)) return (typeof error === "string" && error ? error : inspect(error, { depth: 1 })).slice(0, 4_096);
    const cause = error.cause === undefined || depth === 4 ? "" : `: ${describeError(error.cause, depth + 1)}`;
    return (String(error) + cause).slice(0, 4_096);
  } catch {
    return "an error that can't be printed";
  }
}
