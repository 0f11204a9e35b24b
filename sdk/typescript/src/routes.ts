/**
 * Chooses the node for each attempt.
 *
 * A route is a list of nodes in order of preference: either the configured endpoints, or the targets of a
 * redirect. A call starts at the leader of its agent's partition if that node is on the route, and
 * otherwise at the first node that is not in cooldown after a failure. Retries proceed along the route and
 * skip nodes whose circuit breakers are open.
 */

import { Breaker, type Failure } from "./breaker.js";
import type { Json } from "./decision.js";
import { Misconfigured } from "./errors.js";
import { Node, type Reply } from "./node.js";

const REMEMBERED_MAX = 65_536;
const LEARNED_MAX = 256;
const ROUTE_MAX = 16;
/** Maximum number of redirects that a call follows, in addition to one per configured node. */
const REDIRECTS_MAX = 3;

/** The cache keys for routing hints that apply to one agent and to its whole tenant. */
interface Keys {
  readonly agent: string;
  readonly tenant: string;
}

/** The call was rejected because all circuit breakers are open. No request was sent. */
export class Outage extends Error {}

/** The progress of one call along a route. */
export class Walk {
  /** Number of failed or skipped attempts on this route. A node can be counted more than once. */
  steps = 0;
  failures = 0;
  absences = 0;

  constructor(
    readonly keys: Keys,
    readonly route: readonly Node[],
    readonly first: number,
    /** The route on which the call started. */
    readonly origin: readonly Node[],
    /**
     * True if the call started during an outage that is still ongoing. Such a call tries each half-open
     * node once, without backoff.
     */
    public isProbe: boolean,
    readonly redirects = 0,
  ) {}

  /** The node for the next attempt. */
  get node(): Node {
    return this.nodeAt(this.steps);
  }

  /** Returns the node that is `step` positions after the first one, wrapping around the route. */
  nodeAt(step: number): Node {
    return this.route[(this.first + step) % this.route.length] as Node;
  }

  /** Records that the call gave up without a response, so that later calls fail fast on open breakers. */
  giveUp(): void {
    for (const node of [...this.origin, ...this.route]) node.breaker.giveUp();
  }
}

/** The known nodes, with cached redirects and leader hints. */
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
    readonly ca?: string,
  ) {
    this.#configured = endpoints.map((endpoint) => new Node(endpoint, key, attemptMs, ca));
    this.#key = key;
  }

  /** Returns the configured nodes and those that redirects have named. */
  nodes(): Node[] {
    return [...this.#configured, ...this.#learned.values()];
  }

  /**
   * Starts a call for the tenant and agent of a request.
   *
   * During an outage, throws `Outage` unless a breaker admits the call as its probe.
   */
  begin({ tenant, agent_id: agent }: Json): Walk {
    const keys = { agent: JSON.stringify([tenant, agent]), tenant: JSON.stringify([tenant]) };
    const route = this.#redirects.get(keys.agent) ?? this.#redirects.get(keys.tenant) ?? this.#configured;
    const [[first, isAdmitted], isProbe] = [this.#first(keys, route), isInOutage(route)];
    if (isProbe && !isAdmitted) {
      throw new Outage(`the circuit breakers of all endpoints are open; last error: ${route[0]?.breaker.why}`);
    }
    return new Walk(keys, route, first, route, isProbe);
  }

  /** Returns the index of the best node to start at, and whether its breaker admitted the attempt. */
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

  /** Skips nodes with open breakers before a retry. If all are open, a normal call still retries, but a probe ends. */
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

  /** Records a response. For a decision, caches the leader that the response names, or else the responding node. */
  answered({ node, route, keys }: Walk, { body, leader }: Reply): void {
    node.breaker.close();
    if (route.length > 1 && "decision_id" in body && "verdict" in body) {
      remember(this.#leaders, keys.agent, leader ?? node.address, REMEMBERED_MAX);
    }
  }

  /** Records a failed attempt, and moves on to the next node. */
  failed(walk: Walk, failure: Failure, why: string, begun: number): Walk {
    walk.node.breaker.fail(failure, why, begun);
    walk.steps += 1;
    walk.failures += 1;
    walk.absences += Number(failure === "absent");
    walk.isProbe &&= isInOutage(walk.route);
    // The nodes of a cached route may have been replaced, so ask the configured nodes for a new redirect.
    const isGone = walk.absences >= walk.route.length && this.#isRemembered(walk);
    return isGone ? this.#turn(walk, this.#configured) : walk;
  }

  /**
   * Follows a redirect and caches its route. Returns `undefined` if the redirect cannot be followed.
   *
   * If this client can use none of the redirect's endpoints, it tries the other nodes of the current route,
   * because they may be in a region that is allowed to serve the agent.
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

  /** Returns the node for a redirect endpoint, unless using it would downgrade the API key from TLS to plaintext. */
  #node(endpoint: string): Node | undefined {
    const [scheme, address] = endpoint.split("://");
    const known = this.#configured.find((node) => node.address === address) ?? this.#learned.get(endpoint);
    const needsTls = this.#configured.some((node) => node.url.startsWith("https:"));
    if (known || !(scheme === "https" || (scheme === "http" && !needsTls))) return known;
    try {
      const node = new Node(endpoint, this.#key, this.attemptMs, this.ca);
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
