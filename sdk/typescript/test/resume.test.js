/** Tests what becomes of a paused call and its approval request when the run resumes from its saved state. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { ai, langchain, openai } from "./agents.js";
import { approvalNode } from "./fake.js";

const skip = !process.env.NETHICAL_TEST_FRAMEWORKS && "needs the agent frameworks: run `sdk/test frameworks`";
const openaiWithMcp = (guard, execute, options) => openai(guard, execute, { ...options, isMcp: true });

/** Starts a conversation in which the model requests identical refunds. Each step uses a new agent and client. */
async function pausedChat(t, create, isStreamed, calls) {
  const node = await approvalNode(t);
  const step = async (start) => {
    const guard = node.guard({ key: "nth_key" });
    chat.approvals = [];
    const onPause = ({ approval }) => chat.approvals.push(approval);
    const agent = await create(guard, () => `refund ${++chat.refunds}`, { isStreamed, onPause, saved: chat.saved });
    const scope = { user: chat.user, session: "s", facts: { owner: chat.owner } };
    const { saved, history } = await (await guard.scope(scope, () => start(agent)))();
    Object.assign(chat, { saved, output: JSON.stringify(history) });
  };
  const resume = (how = {}) => step((agent) => agent.resume(how));
  const chat = { node, states: node.states, user: "mia", owner: "ann", refunds: 0, resume };

  await step((agent) => agent.say([{ role: "user", content: Array(calls).fill("A-17").join() }]));
  assert.deepEqual(chat.approvals, Array(calls).fill("4.1.0"));
  return chat;
}

for (const create of [langchain, openai, openaiWithMcp, ai]) {
  for (const isStreamed of [false, true]) {
    const paused = (name, calls, code) =>
      test(`${create.name}${isStreamed ? ", streamed" : ""}, ${calls} paused: ${name}`, { skip }, async (t) =>
        code(await pausedChat(t, create, isStreamed, calls), t));

    for (const calls of [1, 2]) {
      for (const [state, text] of [
        ["expired", /has expired/],
        ["cancelled", /may already have run/],
      ]) {
        paused(`a request that is ${state} is final`, calls, async (chat) => {
          chat.states[0] = state;
          await chat.resume();
          assert.deepEqual([chat.states, chat.approvals, chat.refunds], [[state], [], 0]);
          assert.match(chat.output, text);
        });
      }
    }

    paused("a repeated resume opens no request", 1, async (chat) => {
      chat.states[0] = "used";
      await chat.resume();
      assert.deepEqual(chat.states, ["used"]);
      assert.match(chat.output, /may already have run/);
    });

    paused("one approval runs one of the identical calls", 2, async (chat) => {
      chat.states[0] = "approved";
      await chat.resume();
      assert.deepEqual([chat.states, chat.refunds], [["used", "pending"], 1]);
    });

    for (const calls of [1, 3]) {
      paused("a changed call waits for a new request", calls, async (chat) => {
        chat.states[0] = "approved";
        chat.owner = "ben";
        await chat.resume();
        assert.deepEqual([chat.states, chat.refunds], [["cancelled", "pending"], 0]);
        if (create === ai) return assert.match(chat.output, /approval 4\.1\.1\)\. To wait for the approval, repeat/);

        assert.deepEqual(chat.approvals, Array(calls).fill("4.1.1"));
        // The Agents SDK cannot restore a state in which only some calls have finished without `state.approve`.
        for (let refunds = 1; refunds <= (create === langchain ? calls : 1); refunds++) {
          chat.states[refunds] = "approved";
          await chat.resume();
          assert.deepEqual([chat.refunds, chat.approvals.length], [refunds, calls - refunds]);
        }
      });
    }
  }
}

test("ai: another user's history cannot name a request", { skip }, async (t) => {
  const chat = await pausedChat(t, ai, false, 1);
  Object.assign(chat, { user: "eve", owner: "eve" });
  await chat.resume();
  assert.deepEqual(chat.states, ["pending", "pending"]);
});
