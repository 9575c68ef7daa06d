import { check, checkOptions, name, object } from "./check.js";
import { currentOrigin } from "./context.js";
import { malformed } from "./errors.js";
import { checkNewJob, dataSubjectOf, kindOfFlow, metaOf, type NewJobOptions, newJobRules } from "./new-job.js";
import { encodePayload } from "./payload.js";

/** A `Client` or `PoolClient` of the package `pg`, or an adapter of another library's transaction, as in the README. */
export interface SqlConnection {
  query: (text: string, values: unknown[]) => Promise<unknown>;
  /** Only a `Pool` has this. It would insert the job on another connection, outside of your transaction. */
  totalCount?: never;
}

export interface InsertOptions extends NewJobOptions {
  /** The Postgres schema of the store. The default is `countersign`. */
  schema?: string | undefined;
}

/** Records a job on your own Postgres connection, so that it exists exactly if your transaction commits. */
export async function insertJob(connection: SqlConnection, kind: string, payload: unknown, options: InsertOptions = {}): Promise<void> {
  if (typeof (connection as Partial<SqlConnection> | undefined)?.query !== "function") {
    throw malformed("the connection has no method query: pass a client of pg, or one of the README's adapters for other libraries");
  }
  if ("totalCount" in connection) throw malformed("a Pool would insert the job outside of your transaction: pass a client of it");
  check("the options", options, object);
  const lacking = ["untilEnded", "replace", "maxDelayMs"].find((option) => option in options);
  if (lacking) throw malformed(`the table new_jobs has no column for ${lacking}: use a client's record or startFlow`);
  checkOptions(options, { ...newJobRules, schema: name });
  checkNewJob(kind, options);
  const row = {
    kind,
    payload: encodePayload(payload), // pg would send an array in the syntax of Postgres, and a string without quotes
    id: options.id,
    delay: options.delayMs && `${options.delayMs.toFixed(3)} milliseconds`,
    run_at: options.runAt?.toISOString(),
    priority: options.priority,
    order_key: options.orderKey,
    unique_key: options.uniqueKey,
    limit_key: options.limitKey,
    data_subject: dataSubjectOf(options),
    meta: metaOf(options),
    tenant: options.tenant,
    event_store: options.eventStore,
    ...currentOrigin(),
  };
  const given = Object.entries(row).filter(([, value]) => value); // a role may have the right to insert only some columns
  const columns = given.map(([column]) => column).join(", ");
  const parameters = given.map((_, i) => `$${i + 1}`).join(", ");
  const values = given.map(([, value]) => value);
  await connection.query(`INSERT INTO ${quoteSchema(options.schema)}.new_jobs (${columns}) VALUES (${parameters})`, values);
}

/** Starts a flow in the same way. Give it an `id` if you want to signal it, cancel it or wait for it. */
export async function insertFlow(connection: SqlConnection, flow: string, input: unknown, options?: InsertOptions): Promise<void> {
  await insertJob(connection, kindOfFlow(flow), input, options);
}

export function quoteSchema(schema = "countersign"): string {
  return `"${schema.replaceAll('"', '""')}"`;
}
