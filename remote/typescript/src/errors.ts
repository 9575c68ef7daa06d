import { ConnectError } from "@connectrpc/connect";
import { type Error as Detail, ErrorSchema } from "./gen/countersign/v1/store_pb.js";

/** The base of this package's errors. Its subclass says whether anything was written, and what to do next. */
export class CountersignError extends Error {
  override name = "CountersignError";

  constructor(
    message: string,
    /** What exactly is wrong, such as `id_conflict` or `too_late`. It can be empty. */
    readonly type = "",
    options?: ErrorOptions,
  ) {
    super(message, options);
  }

  /** Gives an error of `Client.store` its kind. */
  static from(error: unknown): CountersignError {
    if (error instanceof CountersignError) return error;
    const cause = ConnectError.from(error);
    const [detail] = cause.findDetails(ErrorSchema);
    if (detail) return fromDetail(detail, { cause });
    // Connect also makes codes from the statuses of a proxy, which may have failed after the commit. So no code counts.
    const code = unsentCode(cause);
    if (code) return new RetryableError(`the server can't be reached: ${cause.rawMessage || code}`, "", { cause });
    return new UnknownOutcomeError(`no answer from a countersign server: ${cause.rawMessage}`, "", { cause });
  }
}

/** Nothing was written, and the same call would be refused again. */
export class RefusedError extends CountersignError {
  override readonly name = "RefusedError";
}

/** Nothing was written. Read again, decide again, and make a new call. */
export class ConflictError extends CountersignError {
  override readonly name = "ConflictError";
}

/** Nothing was written. You can make the same call later. */
export class RetryableError extends CountersignError {
  override readonly name = "RetryableError";
}

/** The call may have had its effect. You can repeat it with the same id. */
export class UnknownOutcomeError extends CountersignError {
  override readonly name = "UnknownOutcomeError";
}

/** A flow has ended without a result. Its `type` is `failed` or `cancelled`. */
export class FlowError extends CountersignError {
  override readonly name = "FlowError";

  constructor(
    message: string,
    type: string,
    /** The names of the errors that the flow's code has declared. */
    readonly errorNames: readonly string[],
  ) {
    super(message, type);
  }
}

/** Returns Node's code for the error if that proves that no request was sent. */
function unsentCode(error: unknown): string | undefined {
  const { code = "", cause } = (error ?? {}) as NodeJS.ErrnoException;
  if (["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN"].includes(code)) return code;
  return cause ? unsentCode(cause) : undefined;
}

const classes: Record<string, typeof CountersignError> = { refused: RefusedError, conflict: ConflictError, retryable: RetryableError };

export function fromDetail(detail: Detail, options?: ErrorOptions): CountersignError {
  return new (classes[detail.kind] ?? UnknownOutcomeError)(detail.message, detail.type, options);
}

export function malformed(message: string): RefusedError {
  return new RefusedError(message, "malformed");
}

/** Reports whether the same request may succeed later. */
export function isTransient(error: unknown): error is RetryableError | UnknownOutcomeError {
  return error instanceof RetryableError || error instanceof UnknownOutcomeError;
}

/** Reports whether a server has said that it stops. */
export function isShutdown(error: CountersignError): boolean {
  const details = ConnectError.from(error.cause).findDetails(ErrorSchema)[0]?.details;
  return details?.case === "unavailable" && details.value.reason === "the server is shutting down";
}

/** Reports whether the response is one that a wrong URL would give, such as a 404, a redirect or a web page. */
export function isStray({ cause }: CountersignError): boolean {
  return cause instanceof ConnectError && /^(HTTP (?!408|429)[34]\d\d$|unsupported content type)/.test(cause.rawMessage);
}
