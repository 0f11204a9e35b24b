/** Tests that an aborted run leaves no reservation behind. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { ai, langchain, openai } from "./agents.js";
import { counts, fakeNode } from "./fake.js";

const skip = !process.env.NETHICAL_TEST_FRAMEWORKS && "needs the agent frameworks: run `sdk/test frameworks`";

setFlagsFromString("--expose-gc");
const collect = runInNewContext("gc");

/** Aborts a run while its first action of `kind` is decided, and waits until every action is settled. */
async function abortWhileDeciding(t, framework, kind) {
  const controller = new AbortController();
  const node = await fakeNode(t, (request) => {
    if (request.kind === kind) controller.abort();
    return counts(request);
  });
  const guard = node.guard();
  const agent = await framework(guard, () => "refunded", { signal: controller.signal, observe: false });
  await guard.scope({ session: "s" }, () => agent.say([{ role: "user", content: "A-17" }])).catch(String);

  const unsettled = () => node.requests.filter(({ cost }) => cost).length - node.outcomes().length;
  for (let round = 0; round < 100 && unsettled() > 0; round++) await sleep(10).then(() => collect());
  assert.ok(controller.signal.aborted);
  assert.equal(unsettled(), 0);
  return node.outcomes();
}

for (const framework of [langchain, openai, ai]) {
  test(`${framework.name}: a model call that is aborted before it is sent costs nothing`, { skip }, async (t) => {
    assert.deepEqual(await abortWhileDeciding(t, framework, "model_call"), [undefined]);
  });

  test(`${framework.name}: an aborted tool call is settled`, { skip }, async (t) => {
    await abortWhileDeciding(t, framework, "tool_call");
  });
}
