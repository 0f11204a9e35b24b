/** Tests that the request scope reaches every call inside it, and no other call. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Misconfigured } from "../dist/index.js";
import { allows, fakeNode } from "./fake.js";

const scopes = (name, code) =>
  test(name, async (t) => {
    const node = await fakeNode(t, allows);
    const sent = () => node.requests.map(({ session, context }) => [context?.user, session, context?.facts]);
    await code(node.guard({ session: "default" }), sent);
  });
const MIA = { user: "mia", session: "s", facts: { tier: 1 } };

scopes("decisions and observations carry the scope", async (guard, sent) => {
  const refund = guard.forAgent("clerk").tool("refund", () => "done", { observe: true });
  await guard.scope(MIA, async () => {
    await refund({});
    await guard.observe("prompt", "hello", { user: true });
    await guard.authorize("refund", {}, { session: "t", context: { user: { role: "clerk" }, facts: { paid: true } } });
  });
  const overridden = [{ id: "mia", role: "clerk" }, "t", { tier: 1, paid: true }];
  assert.deepEqual(sent(), [...Array(3).fill(Object.values(MIA)), overridden]);
});

scopes("concurrent scopes are independent", async (guard, sent) => {
  const look = guard.tool("look", () => {});
  const facts = async (tool, { id }) => ({ [tool]: id });
  const serve = (id) => guard.scope({ user: id, session: id, facts }, () => sleep(1).then(() => look({ id })));
  await Promise.all([..."abc"].map(serve));
  await look({});
  const expected = [..."abc"].map((id) => [id, id, { look: id }]);
  assert.deepEqual(sent().sort(), [[undefined, "default", undefined], ...expected]);
});

test("a call that has lost its scope fails instead of running without its user", async (t) => {
  const node = await fakeNode(t, allows);
  const guard = node.guard();
  const cancel = guard.forAgent("clerk").tool("cancel", () => "done");
  const queue = guard.scope(MIA, () => [() => cancel({}), () => guard.observe("page", "text")]);
  for (const job of queue) await assert.rejects(job, /outside any scope/);
  assert.deepEqual(node.requests, []);
  assert.equal(await guard.scope({ session: "nightly job" }, queue[0]), "done");
});

scopes("a nested scope inherits unless it is for another user", async (guard, sent) => {
  const verified = { id: "mia", verified: true };
  await guard.scope(MIA, async () => {
    for (const user of [verified, "eve"]) await guard.scope({ user }, () => guard.authorize("look"));
    await guard.authorize("look", {}, { context: { user: "eve" } });
  });
  assert.deepEqual(sent(), [[verified, "s", MIA.facts], ...Array(2).fill(["eve", undefined, undefined])]);
});

scopes("a generator keeps its scope", async (guard, sent) => {
  const steps = guard.scope(MIA, async function* () {
    yield guard.authorize("look");
  });
  await guard.scope({ user: "eve" }, () => steps.next());
  assert.deepEqual(sent(), [Object.values(MIA)]);
});

scopes("the facts callback runs only for tool calls, and may use a guarded function", async (guard) => {
  const asked = [];
  const lookup = guard.tool("lookup", () => ({}));
  const facts = (tool) => (asked.push(tool) > 3 ? {} : lookup({}));
  await guard.scope({ facts }, async () => {
    await guard.tool("refund", () => "done", { observe: true })({});
    await guard.authorize("m-1", {}, { kind: "model_call" });
  });
  assert.deepEqual(asked, ["refund"]);
});

scopes("a malformed scope stops the tool", async (guard, sent) => {
  const refund = guard.tool("refund", () => assert.fail("the tool ran"));
  const users = ["", undefined, 7, {}, { id: 7 }, { id: "mia", age: NaN }].map((user) => ({ user }));
  const facts = [[], null, { owner: Promise.resolve() }, () => {}, () => Promise.reject(new Error("down"))];
  for (const scope of [...users, ...facts.map((facts) => ({ facts })), { session: "" }, { usr: "mia" }, undefined]) {
    await assert.rejects(async () => guard.scope(scope, () => refund({})), Misconfigured);
  }
  assert.deepEqual(sent(), []);
});

test("identifying facts apply only to the facts that they describe", async (t) => {
  const node = await fakeNode(t, allows);
  const guard = node.guard();
  await guard.scope({ user: "mia", facts: { order: "A-17" }, identifyingFacts: ["order"] }, async () => {
    await guard.authorize("refund", {}, { context: { call_identity: { args: ["cents"] } } });
    for (const inner of [{}, { identifyingFacts: [] }, { facts: { invoice: 7 } }, { user: "eve" }]) {
      await guard.scope(inner, () => guard.authorize("refund"));
    }
    await guard.authorize("refund", {}, { context: { user: "eve" } });
    await guard.observe("page", "text");
  });
  assert.throws(() => guard.scope({ identifyingFacts: "order" }, assert.fail), /`identifyingFacts` is malformed/);
  assert.deepEqual(
    node.requests.map(({ context }) => context.call_identity),
    [{ facts: ["order"], args: ["cents"] }, { facts: ["order"] }, { facts: [] }, ...Array(4).fill(undefined)],
  );
});

for (const [name, scope, context, expected] of [
  ["a user outside any scope", undefined, { user: "ann" }, ["ann", undefined, "default", undefined]],
  ["a user in another user's scope", MIA, { user: "ann" }, ["ann", undefined, undefined, undefined]],
  ["a user's role", MIA, { user: { role: "clerk" } }, [{ id: "mia", role: "clerk" }, undefined, "s", MIA.facts]],
  ["a data subject", MIA, { data_subject: "p1" }, ["mia", "p1", "s", MIA.facts]],
]) {
  test(`a result or error has the user, data subject and session of a call that names ${name}`, async (t) => {
    const node = await fakeNode(t, allows);
    const guard = node.guard({ session: "default" });
    const code = ({ fails }) => (fails ? Promise.reject(new Error("no such order")) : "done");
    const look = guard.tool("look", code, { observe: true, context });
    const call = (args) => (scope ? guard.scope(scope, () => look(args)) : look(args));
    await call({ fails: false });
    await assert.rejects(call({ fails: true }), /no such order/);
    const sent = node.requests.map(({ context: c, session }) => [c.user, c.data_subject, session, c.facts]);
    assert.deepEqual(sent, Array(4).fill(expected));
  });
}

test("a result belongs to the agent of its call", async (t) => {
  const node = await fakeNode(t, allows);
  await node.guard().tool("look", () => "done", { observe: true, agent: "billing" })({});
  const agents = node.requests.map((request) => request.agent_id);
  assert.deepEqual(agents, ["billing", "billing"]);
});
