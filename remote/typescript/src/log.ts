import type { Rule } from "./check.js";

/** Gets what needs attention. `console` and pino fit. The field `err` has the error, if there is one. */
export interface Logger {
  warn(fields: Record<string, unknown>, message: string): void;
  error(fields: Record<string, unknown>, message: string): void;
}

export type Log = (level: keyof Logger, message: string, fields: Record<string, unknown>) => void;

export const loggerRule: Rule = [
  "an object with the methods warn and error",
  (v) => (["warn", "error"] as const).every((level) => typeof (v as Partial<Logger> | null)?.[level] === "function"),
];

export function logTo(logger: Logger): Log {
  return (level, message, fields) => {
    try {
      if (logger === console) console[level](`countersign: ${message}`, fields);
      else logger[level](fields, message);
    } catch {
      // A logger that fails must not keep a job from being settled.
    }
  };
}
