/** Tests that the results and errors of tools are inspected before a model reads them. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { ToolFailed, Withheld } from "../dist/index.js";
import { allows, denies, execute, fakeNode, redactsSecrets, SECRET } from "./fake.js";

test("a result is sent with the call arguments unless they are too large", async (t) => {
  const node = await fakeNode(t, redactsSecrets);
  const tool = node.guard().tool("run", execute, { observe: true });
  assert.equal(await tool({ command: "env" }), "key [SECRET]");
  assert.deepEqual(node.requests.at(-1).context, { call: { args: { command: "env" } }, failed: false });
  await tool({ command: "x".repeat(20_000) });
  assert.deepEqual(node.requests.at(-1).context, { failed: false });
});

test("an error is rethrown, redacted or withheld", async (t) => {
  for (const [answer, expected] of [
    [allows, RangeError],
    [redactsSecrets, ToolFailed],
    [denies, Withheld],
  ]) {
    const node = await fakeNode(t, allows, answer);
    const tool = node.guard().tool("run", execute, { observe: true });
    const error = await tool({ command: "fail" }).catch((error) => error);
    assert.ok(error instanceof expected, String(error));
    assert.equal(error.message.includes(SECRET), expected === RangeError);
    assert.equal(node.requests.at(-1).context.failed, true);
  }
});
