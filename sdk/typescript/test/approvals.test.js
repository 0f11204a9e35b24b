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
