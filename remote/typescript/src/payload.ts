import { randomUUID } from "node:crypto";
import { malformed } from "./errors.js";

/** Lets a bigint pass through JSON as a string, because Node 20 has neither raw JSON nor the source text in a reviver. */
const mark = randomUUID();
const markedInteger = new RegExp(`"${mark}(-?\\d+)"`, "g");

/** Returns the JSON of a payload. It refuses what `JSON.stringify` would drop or change in silence. */
export function encodePayload(payload: unknown): string {
  let isRoot = true;
  function checkValue(this: Record<string, unknown>, key: string, value: unknown): unknown {
    const isAbsent = value === undefined && !isRoot && !Array.isArray(this); // such a property is read as undefined again
    const problem = key.isWellFormed() ? findProblem(this[key], value) : "a key with a lone surrogate";
    if (problem && !isAbsent) throw new TypeError(isRoot ? `it is ${problem}` : `it has ${problem} at ${JSON.stringify(key)}`);
    isRoot = false;
    return typeof value === "bigint" ? mark + String(value) : value;
  }
  try {
    return JSON.stringify(payload, checkValue).replace(markedInteger, "$1");
  } catch (error) {
    throw malformed(`the payload can't be stored as JSON: ${error instanceof Error ? error.message : String(error)}`);
  }
}

/** `value` is what the method `toJSON` has made of `original`. */
function findProblem(original: unknown, value: unknown): string | undefined {
  if (ArrayBuffer.isView(original)) return "binary data";
  if (original instanceof Date && value === null) return "an invalid Date";
  if (value === null || typeof value === "boolean" || typeof value === "bigint") return undefined;
  if (typeof value === "string") return value.isWellFormed() ? undefined : "a string with a lone surrogate";
  if (typeof value === "number") return Number.isFinite(value) ? undefined : String(value);
  const type = Object.prototype.toString.call(value).slice("[object ".length, -1);
  return type === "Object" || type === "Array" ? undefined : `a value of the type ${type}`;
}

const stringOrNumber = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** Parses JSON. An integer beyond the safe range, such as a 64-bit id, becomes a bigint. */
export function decodePayload(json: string): unknown {
  if (!/\d{16}/.test(json)) return JSON.parse(json);
  const isUnsafe = (token: string) => /^-?\d{16,}$/.test(token) && !Number.isSafeInteger(Number(token));
  const marked = json.replace(stringOrNumber, (token) => (isUnsafe(token) ? `"${mark}${token}"` : token));
  return JSON.parse(marked, (_, v: unknown) => (typeof v === "string" && v.startsWith(mark) ? BigInt(v.slice(mark.length)) : v));
}
