import { inspect } from "node:util";
import { malformed } from "./errors.js";

/** What a value must be, in words and as a test. */
export type Rule = readonly [description: string, test: (value: unknown) => boolean];

const centuryMs = 100 * 365 * 24 * 3_600_000;

export function integer(least: number, most = 2 ** 31 - 1): Rule {
  return [`an integer from ${least} to ${most}`, (v) => typeof v === "number" && Number.isInteger(v) && v >= least && v <= most];
}

export function milliseconds(least: number, most = centuryMs): Rule {
  return [`a number of milliseconds from ${least} to ${most}`, (v) => typeof v === "number" && v >= least && v <= most];
}

// UTF-8 would replace a lone surrogate, and so make two different ids the same.
export const text: Rule = ["a string without lone surrogates", (v) => typeof v === "string" && v.isWellFormed()];
export const name: Rule = ["a string that is not empty, without lone surrogates", (v) => v !== "" && text[1](v)];
export const flag: Rule = ["true or false", (v) => typeof v === "boolean"];
export const object: Rule = ["an object", (v) => typeof v === "object" && v !== null];
export const func: Rule = ["a function", (v) => typeof v === "function"];
export const abortSignal: Rule = ["an AbortSignal", (v) => v instanceof AbortSignal];
export const date: Rule = ["a valid Date", (v) => v instanceof Date && !Number.isNaN(v.getTime())];

export function check(what: string, value: unknown, [description, test]: Rule): void {
  if (!test(value)) throw malformed(`${what} must be ${description}, but is ${inspect(value, { depth: 0, maxStringLength: 80 })}`);
}

/** Refuses unknown options too. Otherwise `delay` instead of `delayMs` would run a job at once. */
export function checkOptions<Options extends object>(options: Options, rules: Record<keyof Options, Rule>): void {
  check("the options", options, object);
  for (const [key, value] of Object.entries(options)) {
    if (!Object.hasOwn(rules, key)) throw malformed(`there is no option ${key}: the options are ${Object.keys(rules).join(", ")}`);
    if (value !== undefined) check(key, value, rules[key as keyof Options]);
  }
}
