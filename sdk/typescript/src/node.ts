/** The HTTP transport for one node. It sends each request once, using the platform's `fetch`. */

import { request, type IncomingMessage } from "node:https";
import { Breaker } from "./breaker.js";
import { isObject, type Json } from "./decision.js";
import { Misconfigured } from "./errors.js";

/** The HTTP statuses with which a proxy reports that it cannot reach a node. */
export const GATEWAY_ERRORS = [502, 503, 504];
export const READINESS_PATH = "/readyz";

/** An attempt got no response from a node. */
export class TransportError extends Error {
  constructor(
    why: string,
    /** True if the node seems to be down. False for TLS errors, unexpected responses and a lack of local resources. */
    readonly isDown = false,
  ) {
    super(why);
  }
}

/** No node is reachable at the address, so the request had no effect. The message suggests a fix. */
export class Absent extends TransportError {}

/** The request was sent, but no response arrived. The cluster may have decided it. */
export class Lost extends TransportError {}

/** An HTTP response, with its status code and parsed JSON body. */
export interface Reply {
  readonly status: number;
  readonly body: Json;
  /** The `host:port` of the leader, if the node forwarded the action to it. */
  readonly leader: string | undefined;
}

/** The remedy if another program has taken the port of the local node, and so fails the TLS handshake. */
const LOCAL_NODE_ADVICE = "For the local node, run `nethical hook install` instead";
/** Explanations for connection failures, keyed by the platform's error code. */
const ABSENCES: [RegExp, string][] = [
  [/ECONNREFUSED/, "refused the connection: start the node (`nethical dev`), or correct the port"],
  [/ENOTFOUND|EAI_AGAIN/, "has a host name that cannot be resolved: check its address"],
  [/WRONG_VERSION_NUMBER|PACKET_LENGTH|RECORD_LAYER|EPROTO/, `does not use TLS: use http:// instead of https://. ${LOCAL_NODE_ADVICE}`],
  [/CERT|VERIFY/, `has an untrusted certificate: set NODE_EXTRA_CA_CERTS to your CA certificate. ${LOCAL_NODE_ADVICE}`],
  [/HPE_/, "did not respond with HTTP: check the port, and whether it requires https://"],
  [/CONNECT_TIMEOUT|EHOSTUNREACH|ENETUNREACH|ETIMEDOUT/, "cannot be reached: check its address and the network"],
  [/bad port/, "uses a port that `fetch` blocks: use a different port"],
];
const DOWN = /ECONNREFUSED|ENOTFOUND|EAI_AGAIN|CONNECT_TIMEOUT|EHOSTUNREACH|ENETUNREACH|ETIMEDOUT/;

/** An HTTP client for one node. */
export class Node {
  readonly url: string;
  /** The node's address as `host:port`. */
  readonly address: string;
  readonly breaker: Breaker;
  readonly #headers: Record<string, string>;
  readonly #ca: string | undefined;

  constructor(address: string, key: string | undefined, attemptMs: number, ca?: string) {
    const example = "expected a URL such as http://127.0.0.1:8001";
    const url = URL.canParse(address) ? new URL(address) : undefined;
    if (!url || !/^https?:$/.test(url.protocol) || !url.host) {
      throw new Misconfigured(`endpoint ${JSON.stringify(address)} is not a valid URL: ${example}`);
    }
    if (url.pathname !== "/" || url.search) {
      throw new Misconfigured(`endpoint ${JSON.stringify(address)} must not contain a path: use ${url.origin}`);
    }
    key = key?.trim();
    // Validate the API key here, because the platform's error would reveal the key to the model.
    if (key && /[^ -~]/.test(key)) {
      throw new Misconfigured("the API key contains invalid characters: copy only the line starting with nth_");
    }
    this.url = url.origin;
    this.address = `${url.hostname}:${url.port || (url.protocol === "https:" ? 443 : 80)}`;
    this.#ca = url.protocol === "https:" ? ca : undefined;
    this.breaker = new Breaker(attemptMs);
    this.#headers = { "content-type": "application/json", ...(key ? { authorization: `Bearer ${key}` } : {}) };
  }

  /** Sends a request once, and waits up to `waitMs` for the response. A request without a body uses `GET`. */
  async ask(path: string, body: string | null, waitMs: number): Promise<Reply> {
    // A health check omits the API key, which a node without a quorum cannot validate.
    const head = { method: body === null ? "GET" : "POST", headers: path === READINESS_PATH ? {} : this.#headers };
    const signal = AbortSignal.timeout(Math.max(1, Math.ceil(waitMs)));
    try {
      if (this.#ca) return await this.#askWithCa(head, path, body, signal);
      const call = { ...head, body, signal, redirect: "manual" } as const;
      const response = await fetch(this.url + path, call);
      const leader = response.headers.get("nethical-leader")?.split("=")[1];
      return { status: response.status, body: this.#parsed(response.status, await response.text()), leader };
    } catch (error) {
      throw error instanceof TransportError ? error : this.#failure(error, signal.aborted);
    }
  }

  /** Sends a request with `node:https`, because `fetch` has no option for CA certificates. */
  async #askWithCa(head: object, path: string, body: string | null, signal: AbortSignal): Promise<Reply> {
    const options = { ...head, ca: this.#ca, signal };
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      const fail = (cause: Error) => reject(new Error(cause.message, { cause }));
      request(this.url + path, options, resolve).on("error", fail).end(body ?? "");
    });
    response.setEncoding("utf8");
    let text = "";
    for await (const part of response) text += part;
    const leader = response.headers["nethical-leader"]?.split("=")[1];
    return { status: response.statusCode, body: this.#parsed(response.statusCode, text), leader };
  }

  #failure(error: unknown, isLate: boolean): Error {
    if (isLate) return new Lost(`${this.url} did not respond in time`, true);
    const cause = error instanceof Error && isObject(error.cause) ? (error.cause as Json) : {};
    const code = `${String(cause.code ?? "")} ${String(cause.message ?? error)}`;
    const absence = ABSENCES.find(([pattern]) => pattern.test(code));
    return absence ? new Absent(`${this.url} ${absence[1]}`, DOWN.test(code)) : new Lost(`${this.url}: ${code.trim()}`);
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
      throw new Absent(`${this.url} requires TLS: use https:// instead of http://`);
    }
    if (status >= 500) {
      throw new Lost(`${this.url} returned HTTP ${status} without error details`, GATEWAY_ERRORS.includes(status));
    }
    throw new Absent(`${this.url} is not a Nethical node: got HTTP ${status} without JSON; check the host and port`);
  }
}
