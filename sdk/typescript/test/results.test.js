/** Tests that the results and errors of tools are inspected before a model reads them. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { ToolFailed, Withheld } from "../dist/index.js";
import { allows, denies, execute, fakeNode, NOTICE, redactsSecrets, SECRET } from "./fake.js";

test("a result is sent with the call arguments unless they are too large", async (t) => {
  const node = await fakeNode(t, redactsSecrets);
  const tool = node.guard().tool("run", execute, { observe: true });
  assert.equal(await tool({ command: "env" }), `key [SECRET]\n\n${NOTICE}`);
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

test("the notice is added to structured results", async (t) => {
  const guard = (await fakeNode(t, redactsSecrets)).guard();
  const block = { type: "text", text: NOTICE };
  assert.deepEqual(await guard.filterResult("read", [SECRET]), ["[SECRET]", block]);
  assert.deepEqual(await guard.filterResult("read", { content: [SECRET] }), { content: ["[SECRET]", block] });
  assert.deepEqual(await guard.filterResult("read", { key: SECRET }), { key: "[SECRET]", nethical_notice: NOTICE });
});

test("a long result is redacted in one request, and an oversized one is withheld", async (t) => {
  const node = await fakeNode(t, redactsSecrets);
  const long = "x".repeat(500_000);
  assert.equal(await node.guard().filterResult("read", long + SECRET), `${long}[SECRET]\n\n${NOTICE}`);
  const isWithheld = (error) => error instanceof Withheld && error.message.includes("too-large");
  await assert.rejects(node.guard().filterResult("read", long.repeat(10)), isWithheld);
  assert.equal(node.requests.length, 1);
});
