import { ConnectError } from "@connectrpc/connect";
import { type Error as Detail, ErrorSchema } from "./gen/countersign/v1/store_pb.js";

/** The base of this package's errors. Its subclass says whether anything was written, and what to do next. */
export class CountersignError extends Error {
  /** @param type What exactly is wrong, such as `id_conflict` or `too_late`. It can be empty. */
  constructor(message: string, readonly type = "", options?: ErrorOptions) {
    super(message, options);
  }

  /** Gives an error of `Client.store` its kind. */
  static from(error: unknown): CountersignError {
    if (error instanceof CountersignError) return error;
    const cause = ConnectError.from(error);
    const [detail] = cause.findDetails(ErrorSchema);
    if (detail) return fromDetail(detail, { cause });
    // Connect also makes codes from the statuses of a proxy, which may have failed after the commit. So no code counts.
    if (isUnsent(cause)) return new RetryableError(`the server can't be reached: ${cause.message}`, "", { cause });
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

  /** @param errorNames The names of the errors that the flow's code has declared. */
  constructor(message: string, type: string, readonly errorNames: readonly string[]) {
    super(message, type);
  }
}

function isUnsent(error: unknown): boolean {
  const { code = "", cause } = error as NodeJS.ErrnoException;
  return ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN"].includes(code) || (Boolean(cause) && isUnsent(cause));
}

const classes: Record<string, typeof CountersignError> = { refused: RefusedError, conflict: ConflictError, retryable: RetryableError };

export function fromDetail(detail: Detail, options?: ErrorOptions): CountersignError {
  return new (classes[detail.kind] ?? UnknownOutcomeError)(detail.message, detail.type, options);
}

export const malformed = (message: string) => new RefusedError(message, "malformed");

/** Reports whether the same request may succeed later. */
export const isTransient = (error: unknown) => error instanceof RetryableError || error instanceof UnknownOutcomeError;

const detailsOf = (error: CountersignError) => ConnectError.from(error.cause).findDetails(ErrorSchema)[0]?.details;

/** Reports whether a cancellation was refused only because the job is cancelled already. */
export function isCancelledAlready(error: unknown): boolean {
  const details = error instanceof RefusedError ? detailsOf(error) : undefined;
  return details?.case === "finished" && details.value.state === "cancelled";
}

/** Reports whether a server has said that it stops. */
export function isShutdown(error: CountersignError): boolean {
  const details = detailsOf(error);
  return details?.case === "unavailable" && details.value.reason === "the server is shutting down";
}

/** Reports whether the response is one that a wrong URL would give, such as a 404, a redirect or a web page. */
export function isStray({ cause }: CountersignError): boolean {
  return cause instanceof ConnectError && /^(HTTP (?!408|429)[34]\d\d$|unsupported content type)/.test(cause.rawMessage);
}
