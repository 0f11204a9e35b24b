/** Tests circuit breakers through complete calls. The clock and the network are simulated, so timings are exact. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Breaker } from "../dist/breaker.js";
import { Cluster, sleep } from "../dist/cluster.js";
import { Refused, Unavailable } from "../dist/index.js";
import { Absent, Lost, Node } from "../dist/node.js";
import { problem } from "./fake.js";

const UP = [200, {}];
const [DEAD, HUNG] = ["dead", "hung"];
const NOT_READY = problem("not-ready", "retry", 503, { retry_after_ms: 500 });
const NO_QUORUM = problem("no-quorum", "retry", 503, { retry_after_ms: 500 });
const ALLOWED = ["allowed", 0];
const REFUSED = ["not decided", 0];
const redirect = (number) => problem("residency-redirect", "redirect", 421, { endpoints: [`http://node:${number}`] });

/** Installs a simulated clock that jumps to the next timer whenever nothing else can run. */
function pauseClock(t) {
  let [now, timers] = [1, []];
  t.mock.method(performance, "now", () => now);
  t.mock.method(globalThis, "setTimeout", (run, ms) => {
    timers.push({ run, at: now + Math.ceil(ms) });
    setImmediate(() => {
      const next = timers.sort((one, other) => one.at - other.at).shift();
      now = next.at;
      next.run();
    });
  });
}

/**
 * Sets up simulated nodes (`http://node:0` and so on) and a client that has made one successful call. Tests
 * set the nodes' behaviour in `modes`.
 */
async function start(t, ...modes) {
  pauseClock(t);
  const endpoints = modes.map((_, number) => `http://node:${number}`);
  const cluster = new Cluster(endpoints, undefined, 15_000, 2_500);
  const rig = { modes: [UP], asked: [] };
  t.mock.method(Node.prototype, "ask", async function (_path, _body, waitMs) {
    rig.asked.push(Number(this.url.split(":")[2]));
    const mode = rig.modes[rig.asked.at(-1)];
    if (mode === DEAD) throw new Absent("refuses connections");
    if (mode !== HUNG) return { status: mode[0], body: mode[1] };
    await sleep(waitMs);
    throw new Lost("does not answer");
  });
  rig.ask = () => cluster.ask("/v1/decisions", { tenant: "t", agent_id: "a" }, "r", () => "allowed");
  /** Makes a call, and returns its outcome and duration. Afterwards, `asked` lists the nodes that it tried. */
  rig.call = async () => {
    const begun = performance.now();
    rig.asked = [];
    const outcome = await rig.ask().catch((error) => {
      if (!(error instanceof Unavailable)) throw error;
      return error.maybeDecided ? "unknown" : "not decided";
    });
    return [outcome, performance.now() - begun];
  };
  rig.runOutOfTime = async () => {
    const [outcome, tookMs] = await rig.call();
    assert.ok(outcome !== "allowed" && tookMs >= 14_000, "the call keeps its retries");
  };
  assert.deepEqual(await rig.call(), ALLOWED);
  return Object.assign(rig, { modes });
}

for (const [name, mode] of Object.entries({ dead: DEAD, hung: HUNG, "not ready": NOT_READY, proxy: [502, {}] })) {
  test(`an open breaker fails fast, and a successful probe closes it: ${name}`, async (t) => {
    const rig = await start(t, mode);
    await rig.runOutOfTime();
    await sleep(1_000);
    assert.notEqual((await rig.call())[0], "allowed");
    assert.deepEqual(rig.asked, [0], "a probe is one attempt");
    rig.modes[0] = UP;
    assert.deepEqual([await rig.call(), rig.asked], [REFUSED, []]);
    await assert.rejects(rig.ask(), /circuit breakers of all endpoints are open; last error: .+/);
    await sleep(1_000);
    assert.deepEqual([await rig.call(), await rig.call()], [ALLOWED, ALLOWED]);
  });
}

test("only one call probes at a time, and a lost probe has an unknown outcome", async (t) => {
  const rig = await start(t, HUNG);
  await rig.runOutOfTime();
  await sleep(1_000);
  assert.deepEqual(await Promise.all([rig.call(), sleep(2_000).then(rig.call)]), [["unknown", 2_500], REFUSED]);
});

test("the failure of an older attempt does not admit a second probe", async (t) => {
  pauseClock(t);
  const [breaker, begun] = [new Breaker(5_000), performance.now()];
  for (let count = 0; count < 3; count++) breaker.fail("lost", "", begun);
  await sleep(1_000);
  assert.ok(breaker.admit());
  breaker.fail("lost", "", begun);
  await sleep(2_000);
  assert.ok(!breaker.admit());
});

test("a restart within the deadline fails no call", async (t) => {
  const [rig, calls] = [await start(t, DEAD), []];
  for (let count = 0; count < 100; count++) {
    calls.push(rig.call());
    await sleep(100);
  }
  rig.modes[0] = UP;
  assert.ok((await Promise.all(calls)).every(([outcome]) => outcome === "allowed"));
});

test("a call in flight keeps retrying when another call gives up", async (t) => {
  const rig = await start(t, DEAD);
  const second = sleep(10_000).then(rig.call);
  await rig.runOutOfTime();
  await sleep(5_000);
  rig.modes[0] = UP;
  assert.equal((await second)[0], "allowed");
});

for (const [name, before] of Object.entries({ closed: NO_QUORUM, open: DEAD })) {
  test(`a no-quorum response leaves the breaker closed: initially ${name}`, async (t) => {
    const rig = await start(t, before);
    await rig.runOutOfTime();
    rig.modes[0] = NO_QUORUM;
    await sleep(1_000);
    await rig.runOutOfTime();
    rig.modes[0] = UP;
    assert.deepEqual(await rig.call(), ALLOWED);
  });
}

test("a refusal closes the breaker", async (t) => {
  const rig = await start(t, DEAD);
  await rig.runOutOfTime();
  rig.modes[0] = problem("unknown-tenant", "refused", 404);
  await sleep(1_000);
  await assert.rejects(rig.call(), Refused);
  rig.modes[0] = UP;
  assert.deepEqual(await rig.call(), ALLOWED);
});

test("retries skip an open endpoint between its probes", async (t) => {
  t.mock.method(Math, "random", () => 0);
  const rig = await start(t, DEAD, problem("no-quorum", "retry", 503));
  await rig.runOutOfTime();
  const [dead, alive] = [0, 1].map((number) => rig.asked.filter((asked) => asked === number).length);
  assert.ok(dead > 3 && dead <= 3 + 14 && dead < alive, `three failures, then a probe each second: ${dead}`);
});

test("a probe finds the only endpoint that has recovered", async (t) => {
  const rig = await start(t, DEAD, DEAD, DEAD);
  await rig.runOutOfTime();
  rig.modes[2] = UP;
  await sleep(1_000);
  assert.deepEqual([await rig.call(), rig.asked], [ALLOWED, [0, 1, 2]]);
  assert.deepEqual([await rig.call(), rig.asked], [ALLOWED, [2]]);
});

test("a probe finds the new members of a cached route", async (t) => {
  const rig = await start(t, redirect(1));
  rig.modes.push(DEAD, UP);
  await rig.runOutOfTime();
  await sleep(1_000);
  assert.deepEqual([await rig.call(), await rig.call()], [REFUSED, REFUSED]);
  rig.modes[0] = redirect(2);
  await sleep(1_000);
  assert.deepEqual([await rig.call(), await rig.call()], [ALLOWED, ALLOWED]);
});

test("the outage state of an idle client expires", async (t) => {
  const rig = await start(t, DEAD);
  await rig.runOutOfTime();
  await sleep(30_000);
  await rig.runOutOfTime();
});
