/** Tests that `failOpen` allows actions during an outage, and in no other case. */

import assert from "node:assert/strict";
import { createServer } from "node:net";
import { test } from "node:test";
import { Denied, NeedsApproval, Nethical, NethicalError, Unavailable } from "../dist/index.js";
import { allows, answers, counts, CUT, denies, DOWN, escalates, execute, fakeNode, problem, READY } from "./fake.js";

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
  assert.ok((await guard.authorize("cancel", {}, { session: "nightly job" })).failedOpen);
});

function recover(t, node, ...script) {
  node.script.splice(0, Infinity, ...script);
  node.requests.length = 0;
  node.health = READY;
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 6_000);
}

for (const [name, more, expected] of [
  ["a block", {}, [false, true, true]],
  ["an escalation", { verdict: "escalate" }, [false, true, true]],
  ["a user's termination", { verdict: "terminate" }, [false, false, true]],
  ["a user's hold", { reasons: [{ code: "hold", detail: "hold 3 applies" }] }, [false, false, true]],
  ["an agent's hold", { reasons: [{ code: "hold", detail: "the agent is under a hold" }] }, [false, false, false]],
  ["an agent's termination", { agent: { state: "terminated" } }, [false, false, false]],
]) {
  test(`${name} lasts through an outage`, async (t) => {
    const node = await fakeNode(t, answers({ verdict: "block", allowed: false, ...more }));
    const guard = node.guard(OPEN);
    let amount = 0;
    const runs = (user, tool) =>
      guard.scope({ user, session: `${++amount}` }, () => guard.authorize(tool, { amount })).then(Boolean, () => false);
    await runs("mia", "refund");
    node.goDown();
    assert.deepEqual([await runs("mia", "refund"), await runs("mia", "look"), await runs("bob", "refund")], expected);

    recover(t, node, allows);
    assert.ok(await runs("mia", "refund"));
    node.goDown();
    assert.deepEqual([await runs("mia", "refund"), await runs("bob", "refund")], [false, true]);
  });
}

test("skipped observations precede the next decision", async (t) => {
  const node = await fakeNode(t);
  const guard = node.guard(OPEN);
  node.goDown();
  await guard.checkResult("web", "other", "idle");
  for (const content of ["first", "second"]) await guard.checkResult("web", content, "s");

  recover(t, node, allows, problem("unauthenticated", "refused", 401), allows);
  const pay = () => guard.authorize("pay", {}, { session: "s" });
  await assert.rejects(pay(), NethicalError);
  await Promise.all([pay(), pay()]);
  const sent = node.requests.map(({ content }) => content ?? "pay");
  assert.deepEqual(sent.slice(0, 3), ["first", "second", "second"]);
  assert.deepEqual(sent.slice(3).sort(), ["other", "pay", "pay"]);
});

test("a full backlog withholds only that user's content", async (t) => {
  const node = await fakeNode(t);
  const guard = node.guard(OPEN);
  node.goDown();
  const read = (user, session) => guard.scope({ user, session }, () => guard.checkResult("web", "x".repeat(600_000)));
  await read("mia", "a");
  await assert.rejects(read("mia", "b"), /backlog/);
  await read("bob", "c");
});

test("a session that read denied content is stopped", async (t) => {
  const node = await fakeNode(t);
  const guard = node.guard(OPEN);
  node.goDown();
  await guard.checkResult("web", "attack", "s");
  recover(t, node, allows, denies, allows);
  await guard.authorize("pay", {}, { session: "other" });
  await assert.rejects(guard.authorize("pay", {}, { session: "s" }), /new session/);
});
