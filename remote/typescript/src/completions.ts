import { setImmediate as nextTurn } from "node:timers/promises";
import type { CallSettings, Connection } from "./connection.js";
import { fromDetail, UnknownOutcomeError } from "./errors.js";
import type { Completion } from "./gen/countersign/v1/store_pb.js";
import { Changes } from "./time.js";

const mostLeases = 1_000; // of one call
const overtakeAfterMs = 50; // a slow call holds up the next one only so long

/** Completes jobs in batches. Those that end during a call share the next one, so the batches grow with the load. */
export class Completions {
  #open: { leases: string[]; results: Promise<Completion[]> } | undefined;
  #underWay = 0;
  readonly #changes = new Changes();

  constructor(
    private readonly connection: Connection,
    private readonly limits: CallSettings,
  ) {}

  /** Tries once. */
  async complete(lease: string): Promise<void> {
    if (!this.#open || this.#open.leases.length === mostLeases) {
      const leases: string[] = [];
      this.#open = { leases, results: this.#send(leases) };
    }
    const place = this.#open.leases.push(lease) - 1;
    const result = (await this.#open.results)[place];
    if (result?.error) throw fromDetail(result.error);
    if (!result?.settled) throw new UnknownOutcomeError("the response has no result for the job");
  }

  async #send(leases: string[]): Promise<Completion[]> {
    await nextTurn();
    await this.#changes.until(() => this.#underWay === 0, overtakeAfterMs);
    if (this.#open?.leases === leases) this.#open = undefined;
    this.#underWay++;
    try {
      return (await this.connection.call("completeOccurrences", { leases }, this.limits)).results;
    } finally {
      this.#underWay--;
      this.#changes.notify();
    }
  }
}
