/** One node's HTTP listener: sends a request once, by the platform's `fetch`. */

import { Breaker } from "./breaker.js";
import { isObject, type Json } from "./decision.js";
import { Misconfigured } from "./errors.js";

/** No node can be reached at the address, so nothing happened. The message says what to do. */
export class Absent extends Error {}

/** The request was sent and not answered. It may have been decided. */
export class Lost extends Error {}

/** An answer: its status and its JSON object. */
export interface Reply {
  readonly status: number;
  readonly body: Json;
  /** The leader to which the node has forwarded the action, as `host:port`. */
  readonly leader: string | undefined;
}

/** Advice on addresses that cannot be reached, by the platform's code. */
const ABSENCES: [RegExp, string][] = [
  [/ECONNREFUSED/, "refuses connections: start the node (`nethical dev`), or correct the port"],
  [/ENOTFOUND|EAI_AGAIN/, "has a name that nobody knows: check its address"],
  [/WRONG_VERSION_NUMBER|PACKET_LENGTH|RECORD_LAYER/, "does not speak TLS: write http:// instead of https://"],
  [/CERT|VERIFY/, "has a certificate that is not trusted: name your authority in NODE_EXTRA_CA_CERTS"],
  [/HPE_/, "does not speak HTTP: is this its HTTP port, and is it https://?"],
  [/CONNECT_TIMEOUT|EHOSTUNREACH|ENETUNREACH|ETIMEDOUT/, "cannot be reached: check its address and the network"],
  [/bad port/, "has a port that the platform forbids: correct it"],
];

/** A node by its address. */
export class Node {
  readonly url: string;
  /** `host:port`. */
  readonly address: string;
  readonly breaker: Breaker;
  readonly #headers: Record<string, string>;

  constructor(address: string, key: string | undefined, attemptMs: number) {
    const example = "write it like http://127.0.0.1:8001";
    const url = URL.canParse(address) ? new URL(address) : undefined;
    if (!url || !/^https?:$/.test(url.protocol) || !url.host) {
      throw new Misconfigured(`endpoint ${JSON.stringify(address)} is not an address: ${example}`);
    }
    if (url.pathname !== "/" || url.search) {
      throw new Misconfigured(`endpoint ${JSON.stringify(address)} has a path: write only ${url.origin}`);
    }
    key = key?.trim();
    // The platform's error would show the key to the model.
    if (key && /[^ -~]/.test(key)) {
      throw new Misconfigured("the key has characters that no key has: copy only its line, nth_…");
    }
    this.url = url.origin;
    this.address = `${url.hostname}:${url.port || (url.protocol === "https:" ? 443 : 80)}`;
    this.breaker = new Breaker(attemptMs);
    this.#headers = { "content-type": "application/json", ...(key ? { authorization: `Bearer ${key}` } : {}) };
  }

  /** Sends a request once, and returns the answer that comes within a time. */
  async ask(path: string, body: string, waitMs: number): Promise<Reply> {
    const signal = AbortSignal.timeout(Math.max(1, Math.ceil(waitMs)));
    try {
      const call = { method: "POST", headers: this.#headers, body, signal, redirect: "manual" } as const;
      const response = await fetch(this.url + path, call);
      const leader = response.headers.get("nethical-leader")?.split("=")[1];
      return { status: response.status, body: this.#parsed(response.status, await response.text()), leader };
    } catch (error) {
      throw error instanceof Absent || error instanceof Lost ? error : this.#failure(error, signal.aborted);
    }
  }

  #failure(error: unknown, isLate: boolean): Error {
    if (isLate) return new Lost(`${this.url} does not answer in time`);
    const cause = error instanceof Error && isObject(error.cause) ? (error.cause as Json) : {};
    const code = `${String(cause.code ?? "")} ${String(cause.message ?? error)}`;
    const absence = ABSENCES.find(([pattern]) => pattern.test(code));
    return absence ? new Absent(`${this.url} ${absence[1]}`) : new Lost(`${this.url}: ${code.trim()}`);
  }

  #parsed(status: number, data: string): Json {
    let body: unknown;
    try {
      body = JSON.parse(data);
    } catch {
      body = undefined;
    }
    if (isObject(body)) return body;
    if (data.includes("https://") && this.url.startsWith("http://")) {
      throw new Absent(`${this.url} speaks TLS: write https:// instead of http://`);
    }
    if (status >= 500) throw new Lost(`${this.url} answers HTTP ${status} without saying why`);
    throw new Absent(`${this.url} is not a Nethical node: it answers HTTP ${status} without JSON; check host and port`);
  }
}
