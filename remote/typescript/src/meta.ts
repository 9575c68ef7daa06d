// The metadata of a job. It travels as a query string.
import { type Rule, text } from "./check.js";

/** Small values that follow the work, such as a request id. */
export type Meta = Readonly<Record<string, string | undefined>>;

const maxBytes = 256;

export const metaRule: Rule = [
  "a plain object of strings without lone surrogates",
  (v) =>
    Object.prototype.toString.call(v) === "[object Object]" &&
    Object.entries(v as object).every(([key, value]) => text[1](key) && (value === undefined || text[1](value))),
];

export const decodeMeta = (query: string): Meta => Object.fromEntries(new URLSearchParams(query));

/**
 * Sets a job's own values in those that it inherits. One that does not fit removes its key, as an empty one does. The
 * strings here have a character for each byte, so that inherited values survive even if they are not UTF-8.
 */
export function encodeMeta(inherited: string, own: Meta = {}): string {
  const given = Object.entries(own).flatMap(([name, value]) => (value === undefined ? [] : [{ name, key: toBytes(name), value: toBytes(value) }]));
  if (given.length === 0) return inherited;
  const values = new Map(inherited.split("&").filter(Boolean).map(decodePair));
  for (const { key } of given) values.delete(key);
  let room = maxBytes - [...values].flat().join("").length;
  for (const { name, key, value } of given.filter((entry) => entry.value)) {
    if (key.length + value.length > room) {
      process.emitWarning(`the meta value ${name.slice(0, 64)} is left out, because all values have only ${maxBytes} bytes`, "CountersignWarning");
      continue;
    }
    values.set(key, value);
    room -= key.length + value.length;
  }
  return [...values].map((pair) => pair.map(escapeBytes).join("=")).join("&");
}

const toBytes = (value: string) => Buffer.from(value).toString("latin1");

const escapeBytes = (bytes: string) => bytes.replace(/[^\w.~-]/g, (byte) => `%${Buffer.from(byte, "latin1").toString("hex")}`);

const unescapeBytes = (field: string) =>
  field.replaceAll("+", " ").replace(/%[0-9a-f]{2}/gi, (escaped) => Buffer.from(escaped.slice(1), "hex").toString("latin1"));

function decodePair(field: string): [key: string, value: string] {
  const [key = "", value = ""] = field.split("=").map(unescapeBytes);
  return [key, value];
}
