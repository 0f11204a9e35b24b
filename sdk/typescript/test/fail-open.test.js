/** Tests that `failOpen` allows actions during an outage, and in no other case. */

import assert from "node:assert/strict";
import { createServer } from "node:net";
import { test } from "node:test";
import { Denied, NeedsApproval, Nethical, NethicalError, Unavailable } from "../dist/index.js";
import { counts, CUT, denies, DOWN, escalates, execute, fakeNode, problem, READY } from "./fake.js";

const OPEN = { failOpen: true, deadlineMs: 500, key: "nth_x" };
const NO_QUORUM = problem("no-quorum", "retry", 503);
const NO_LEADER = [503, { ready: false, checks: [{ name: "leaders" }] }];

for (const hangs of [false, true]) {
  test(`a tool runs while the node ${hangs ? "hangs" : "refuses connections"}`, async (t) => {
    const { mock } = t.mock.method(console, "warn", () => {});
    const server = createServer((socket) => socket.unref()).unref();
    await new Promise((done) => server.listen(0, "127.0.0.1", done));
    const endpoints = `http://127.0.0.1:${server.address().port}`;
    if (!hangs) server.close();

    const guard = new Nethical({ endpoints, tenant: "t", agent: "a", attemptMs: 100, ...OPEN });
    assert.equal(await guard.tool("run", execute, { observe: true })({ command: "ls" }), "ran ls");
    assert.match(mock.calls.map((call) => call.arguments).join(), /action "run" without a.*content from "run"/);
  });
}

for (const [name, answer, health, attempts] of [
  ["a node", DOWN, DOWN, 0],
  ["the quorum", NO_QUORUM, NO_LEADER, 1],
]) {
  test(`calls are not retried until ${name} returns`, async (t) => {
    const node = Object.assign(await fakeNode(t, counts, answer), { health });
    const guard = node.guard(OPEN);
    await guard.settle(await guard.authorize("look"));

    const decision = await guard.authorize("look");
    await guard.settle(decision);
    const sent = node.requests.filter(({ request_id }) => request_id === decision.requestId);
    assert.deepEqual([decision.failedOpen, sent.length], [true, attempts]);

    node.script[0] = denies;
    node.health = READY;
    const now = performance.now.bind(performance);
    t.mock.method(performance, "now", () => now() + 6_000);
    await assert.rejects(guard.authorize("look"), Denied);
  });
}

test("other failures still stop the action", async (t) => {
  const forbidden = [403, "forbidden"];
  for (const [answer, health] of [
    [problem("unauthenticated", "refused", 401), DOWN],
    [problem("overloaded", "retry", 503), DOWN],
    [problem("internal", "internal", 500), DOWN],
    [problem("outcome-unknown", "unknown", 504), NO_LEADER],
    [NO_QUORUM, [503, { ready: false, checks: [{ name: "segment-writer" }] }]],
    [forbidden, forbidden],
    [CUT, READY],
  ]) {
    const node = Object.assign(await fakeNode(t, answer), { health });
    await assert.rejects(node.guard(OPEN).authorize("refund"), NethicalError);
  }
});

test("an escalated call never fails open", async (t) => {
  const node = await fakeNode(t, escalates);
  const guard = node.guard(OPEN);
  await assert.rejects(guard.authorize("refund", { order: 1, amount: 900 }), NeedsApproval);
  node.goDown();
  await assert.rejects(guard.forAgent("booking-bot").authorize("refund", { amount: 900, order: 1 }), Unavailable);

  const cancel = () => guard.scope({ user: "mia" }, () => guard.authorize("cancel"));
  await assert.rejects(guard.scope({ failClosed: true }, cancel), Unavailable);
  await assert.rejects(cancel(), Unavailable);
  assert.ok((await guard.authorize("cancel")).failedOpen);
});
