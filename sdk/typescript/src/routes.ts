/**
 * Chooses the node for each attempt.
 *
 * A route is a list of nodes in order of preference: the configured ones, or those to which a node
 * has redirected. A call begins at its agent's leader if that is on the route, or else at the first
 * node that is not resting after a failure. It then walks along the route, and skips nodes whose
 * circuit breakers are open.
 */

import { Breaker, type Failure } from "./breaker.js";
import type { Json } from "./decision.js";
import { Misconfigured } from "./errors.js";
import { Node, type Reply } from "./node.js";

const REMEMBERED_MAX = 65_536;
const LEARNED_MAX = 256;
const ROUTE_MAX = 16;
/** Redirects that a call follows, beside one from each configured node. */
const REDIRECTS_MAX = 3;

/** The keys under which something is remembered for an agent, and for all of its tenant. */
interface Keys {
  readonly agent: string;
  readonly tenant: string;
}

/** The circuit breakers refuse a call, so nothing was sent. */
export class Outage extends Error {}

/** The way of one call along a route. */
export class Walk {
  /** Nodes on this route that have failed or were skipped, with repeats. */
  steps = 0;
  failures = 0;
  absences = 0;

  constructor(
    readonly keys: Keys,
    readonly route: readonly Node[],
    readonly first: number,
    /** The route on which the call has begun. */
    readonly origin: readonly Node[],
    /** True if the call has begun in an outage that still lasts. It tries each half-open node once, without pauses. */
    public isProbe: boolean,
    readonly redirects = 0,
  ) {}

  /** The node for the next attempt. */
  get node(): Node {
    return this.nodeAt(this.steps);
  }

  /** Returns the node after a number of steps. */
  nodeAt(step: number): Node {
    return this.route[(this.first + step) % this.route.length] as Node;
  }

  /** Notes that the call ends without an answer. Later calls do not wait for open breakers. */
  giveUp(): void {
    for (const node of [...this.origin, ...this.route]) node.breaker.giveUp();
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
    this.#configured = endpoints.map((endpoint) => new Node(endpoint, key, attemptMs));
    this.#key = key;
  }

  /** Begins a call for the tenant and agent of a request. In an outage, throws `Outage` unless it may probe. */
  begin({ tenant, agent_id: agent }: Json): Walk {
    const keys = { agent: JSON.stringify([tenant, agent]), tenant: JSON.stringify([tenant]) };
    const route = this.#redirects.get(keys.agent) ?? this.#redirects.get(keys.tenant) ?? this.#configured;
    const [[first, isAdmitted], isProbe] = [this.#first(keys, route), isInOutage(route)];
    if (isProbe && !isAdmitted) {
      throw new Outage(`the circuit breakers of all endpoints are open, after: ${route[0]?.breaker.why}`);
    }
    return new Walk(keys, route, first, route, isProbe);
  }

  /** Returns the best node to begin at, and whether its breaker has admitted the attempt. */
  #first(keys: Keys, route: readonly Node[]): [number, boolean] {
    const leader = this.#leaders.get(keys.agent);
    const preferred = [...route.filter((node) => node.address === leader), ...route];
    const rested = preferred.find((node) => node.breaker.admitRested());
    if (rested) return [route.indexOf(rested), true];
    const ranked = [...route].sort((one, other) => Breaker.compare(one.breaker, other.breaker));
    const admitted = ranked.find((node) => node.breaker.admit());
    return [route.indexOf(admitted ?? (ranked[0] as Node)), admitted !== undefined];
  }

  /** Continues a call on another route. */
  #turn({ keys, origin, isProbe }: Walk, route: readonly Node[], redirects = 0): Walk {
    return new Walk(keys, route, this.#first(keys, route)[0], origin, isProbe, redirects);
  }

  /** Skips open breakers before a retry. If all are open, a call keeps its retries, but a probe ends. */
  advance(walk: Walk): Walk | undefined {
    if (walk.steps === 0) return walk;
    const end = walk.route.length + (walk.isProbe ? 0 : walk.steps);
    for (let step = walk.steps; step < end; step++) {
      if (!walk.nodeAt(step).breaker.admit()) continue;
      walk.steps = step;
      return walk;
    }
    if (!walk.isProbe) return walk;
    return walk.absences > 0 && this.#isRemembered(walk) ? this.#turn(walk, this.#configured) : undefined;
  }

  #isRemembered(walk: Walk): boolean {
    return walk.redirects === 0 && walk.route !== this.#configured;
  }

  /** Notes an answer. A decision is that of the leader which it names, or else of the node. */
  answered({ node, route, keys }: Walk, { body, leader }: Reply): void {
    node.breaker.close();
    if (route.length > 1 && "decision_id" in body && "verdict" in body) {
      remember(this.#leaders, keys.agent, leader ?? node.address, REMEMBERED_MAX);
    }
  }

  /** Records a failed attempt, and moves on. */
  failed(walk: Walk, failure: Failure, why: string, begun: number): Walk {
    walk.node.breaker.fail(failure, why, begun);
    walk.steps += 1;
    walk.failures += 1;
    walk.absences += Number(failure === "absent");
    walk.isProbe &&= isInOutage(walk.route);
    // The members of a remembered route may have been replaced. The configured nodes know.
    const isGone = walk.absences >= walk.route.length && this.#isRemembered(walk);
    return isGone ? this.#turn(walk, this.#configured) : walk;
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
    return this.#turn(walk, route, walk.redirects + 1);
  }

  /** Returns the node at an endpoint, unless it would get the key less protected than others. */
  #node(endpoint: string): Node | undefined {
    const [scheme, address] = endpoint.split("://");
    const known = this.#configured.find((node) => node.address === address) ?? this.#learned.get(endpoint);
    const needsTls = this.#configured.some((node) => node.url.startsWith("https:"));
    if (known || !(scheme === "https" || (scheme === "http" && !needsTls))) return known;
    try {
      const node = new Node(endpoint, this.#key, this.attemptMs);
      remember(this.#learned, endpoint, node, LEARNED_MAX);
      return node;
    } catch (error) {
      if (error instanceof Misconfigured) return undefined;
      throw error;
    }
  }
}

function isInOutage(route: readonly Node[]): boolean {
  return route.every((node) => node.breaker.isInOutage);
}

function remember<V>(memory: Map<string, V>, key: string, value: V, entriesMax: number): void {
  memory.set(key, value);
  if (memory.size > entriesMax) memory.delete(memory.keys().next().value as string);
}
