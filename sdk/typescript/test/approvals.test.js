/** Tests that a client can read, cancel and wait for its own approval requests. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { approvalNode } from "./fake.js";

/** Returns the decision for a refund that is not allowed. */
const denial = (guard, options) => guard.authorize("refund", {}, options).then(assert.fail, (error) => error.decision);

test("the requester reads and cancels its request", async (t) => {
  const node = await approvalNode(t);
  const guard = node.guard({ key: "nth_key" });
  const { approval } = await denial(guard);
  assert.equal((await guard.getApproval(approval)).state, "pending");
  assert.equal((await guard.cancelApproval(approval, "withdrawn by the customer")).state, "cancelled");
  assert.deepEqual(node.requests.at(-1), { reason: "withdrawn by the customer" });
  assert.deepEqual([...new Set(node.keys)], ["Bearer nth_key"]);

  node.states[0] = "used";
  await assert.rejects(guard.cancelApproval(approval), /approval-conflict/);
});

for (const [state, message] of [
  ["expired", /has expired/],
  ["cancelled", /may already have run/],
]) {
  test(`waiting ends when the request is ${state}`, async (t) => {
    const node = await approvalNode(t);
    const guard = node.guard({ pollMs: 1 });
    const decision = await denial(guard);
    node.states[0] = state;
    await assert.rejects(guard.waitForApproval(decision, 1_000), { name: "Denied", message });
    assert.deepEqual(node.states, [state]);
  });
}

test("a waiting call asks again if an identical call has used its approval", async (t) => {
  const node = await approvalNode(t);
  const guard = node.guard({ pollMs: 1 });
  const decision = await denial(guard);
  node.states[0] = "used";
  await assert.rejects(guard.waitForApproval(decision, 20), { name: "NeedsApproval", message: /4\.1\.1/ });
});

test("a repeated resume opens no request", async (t) => {
  const node = await approvalNode(t);
  const { approval } = await denial(node.guard());
  node.states[0] = "approved";
  await node.guard().authorize("refund", {}, { approval });
  assert.match((await denial(node.guard(), { approval })).text, /may already have run/);
  assert.deepEqual(node.states, ["used"]);
});

const CHANGED = { approval: "4.1.0", context: { facts: { owner: "ann" } } };

test("a changed call replaces its request, also for identical calls", async (t) => {
  const node = await approvalNode(t);
  await denial(node.guard());
  for (const _ of ["first", "identical"]) {
    assert.equal((await denial(node.guard(), CHANGED)).approval, "4.1.1");
    assert.deepEqual(node.states, ["cancelled", "pending"]);
  }
});

test("a failed cancellation is logged", async (t) => {
  const log = t.mock.method(console, "error", () => {});
  const node = Object.assign(await approvalNode(t), { canCancel: false });
  await denial(node.guard());
  assert.equal((await denial(node.guard(), CHANGED)).approval, "4.1.1");
  assert.match(log.mock.calls[0].arguments[0], /failed to cancel approval 4\.1\.0/);
});
