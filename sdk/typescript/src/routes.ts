/**
 * Chooses the node for each attempt.
 *
 * A route is a list of nodes in order of preference: the configured ones, or those to which a node
 * has redirected. A call begins at its agent's leader if that is on the route, or else at the first
 * node that is not resting after a failure. It then walks along the route.
 */

import type { Json } from "./decision.js";
import { Misconfigured } from "./errors.js";
import { Node, type Reply } from "./node.js";

const REMEMBERED_MAX = 65_536;
const LEARNED_MAX = 256;
const ROUTE_MAX = 16;
/** Redirects that a call follows, beside one from each configured node. */
const REDIRECTS_MAX = 3;
const REST_MS = 2_000;
const REST_MS_MAX = 30_000;
/** A node that gave no answer rests this many times as long as the attempt took. */
const REST_FACTOR = 10;

/** The keys under which something is remembered for an agent, and for all of its tenant. */
interface Keys {
  readonly agent: string;
  readonly tenant: string;
}

/** The way of one call along a route. */
export class Walk {
  failures = 0;
  absences = 0;

  constructor(
    readonly keys: Keys,
    readonly route: readonly Node[],
    readonly first: number,
    readonly redirects: number,
  ) {}

  /** The node for the next attempt. */
  get node(): Node {
    return this.route[(this.first + this.failures) % this.route.length] as Node;
  }
}

/** All nodes that a program knows, and what it has learned about them. */
export class Routes {
  readonly #configured: readonly Node[];
  readonly #key: string | undefined;
  readonly #learned = new Map<string, Node>();
  readonly #redirects = new Map<string, readonly Node[]>();
  readonly #leaders = new Map<string, string>();

  constructor(
    endpoints: string[],
    key: string | undefined,
    readonly attemptMs: number,
  ) {
    this.#configured = endpoints.map((endpoint) => new Node(endpoint, key));
    this.#key = key;
  }

  /** Begins a call for the tenant and agent of a request. */
  begin({ tenant, agent_id: agent }: Json): Walk {
    const keys = { agent: JSON.stringify([tenant, agent]), tenant: JSON.stringify([tenant]) };
    return this.#along(keys, this.#redirects.get(keys.agent) ?? this.#redirects.get(keys.tenant));
  }

  #along(keys: Keys, route = this.#configured, redirects = 0): Walk {
    const [leader, now] = [this.#leaders.get(keys.agent), performance.now()];
    const ready = route.filter((node) => node.restsUntil <= now);
    const first = ready.find((node) => node.address === leader) ?? ready[0];
    // After a rest, one call tries it before the others do.
    if (first?.restsUntil) first.restsUntil = now + this.attemptMs;
    const rested = () => route.reduce((one, other) => (other.restsUntil < one.restsUntil ? other : one));
    return new Walk(keys, route, route.indexOf(first ?? rested()), redirects);
  }

  /** Notes an answer. A decision is that of the leader which it names, or else of the node. */
  answered({ node, route, keys }: Walk, { body, leader }: Reply): void {
    node.restsUntil = 0;
    if (route.length > 1 && "decision_id" in body && "verdict" in body) {
      remember(this.#leaders, keys.agent, leader ?? node.address, REMEMBERED_MAX);
    }
  }

  /** Lets the node rest, and moves on. `silenceMs` is the time that it took to give no answer. */
  failed(walk: Walk, isAbsent: boolean, silenceMs: number): Walk {
    walk.node.restsUntil = performance.now() + Math.min(Math.max(REST_MS, silenceMs * REST_FACTOR), REST_MS_MAX);
    walk.failures += 1;
    walk.absences += Number(isAbsent);
    // The members of a remembered route may have been replaced. The configured nodes know.
    const isGone = walk.redirects === 0 && walk.absences >= walk.route.length && walk.route !== this.#configured;
    return isGone ? this.#along(walk.keys) : walk;
  }

  /**
   * Returns the walk that a redirect leads to, if any, and remembers its route. If none of its
   * endpoints is fit for this client, the other nodes of the present route may be inside.
   */
  follow(walk: Walk, { endpoints, whole_tenant: isWholeTenant }: Json): Walk | undefined {
    if (!Array.isArray(endpoints) || walk.redirects >= REDIRECTS_MAX + this.#configured.length) return undefined;
    const others = (nodes: readonly Node[]) => nodes.filter((node) => node !== walk.node);
    const named = others(endpoints.slice(0, ROUTE_MAX).flatMap((endpoint) => this.#node(String(endpoint)) ?? []));
    const route = named.length > 0 ? named : others(walk.route);
    if (route.length === 0) return undefined;
    remember(this.#redirects, walk.keys.agent, route, REMEMBERED_MAX);
    if (isWholeTenant === true) remember(this.#redirects, walk.keys.tenant, route, REMEMBERED_MAX);
    return this.#along(walk.keys, route, walk.redirects + 1);
  }

  /** Returns the node at an endpoint, unless it would get the key less protected than others. */
  #node(endpoint: string): Node | undefined {
    const [scheme, address] = endpoint.split("://");
    const known = this.#configured.find((node) => node.address === address) ?? this.#learned.get(endpoint);
    const needsTls = this.#configured.some((node) => node.url.startsWith("https:"));
    if (known || !(scheme === "https" || (scheme === "http" && !needsTls))) return known;
    try {
      const node = new Node(endpoint, this.#key);
      remember(this.#learned, endpoint, node, LEARNED_MAX);
      return node;
    } catch (error) {
      if (error instanceof Misconfigured) return undefined;
      throw error;
    }
  }
}

function remember<V>(memory: Map<string, V>, key: string, value: V, entriesMax: number): void {
  memory.set(key, value);
  if (memory.size > entriesMax) memory.delete(memory.keys().next().value as string);
}
