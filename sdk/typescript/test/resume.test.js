/** Tests what becomes of a paused call and its approval request when the run resumes from its saved state. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { ai, langchain, openai, REJECTION } from "./agents.js";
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

    for (const calls of [1, 2]) {
      for (const state of ["pending", "approved"]) {
        paused(`a rejection cancels a request that is ${state}`, calls, async (chat) => {
          chat.states[0] = state;
          await chat.resume({ rejects: calls });
          assert.deepEqual([chat.states, chat.approvals, chat.refunds], [["cancelled"], [], 0]);
          assert.ok(chat.output.includes(REJECTION.message));
        });
      }
    }

    paused("a shared request is cancelled with its last call", 2, async (chat) => {
      await chat.resume({ rejects: 1 });
      assert.deepEqual(chat.states, ["pending"]);
      if (create === ai) return;
      await chat.resume({ rejects: 1 });
      assert.deepEqual(chat.states, ["cancelled"]);
    });

    paused("a rejection stands if cancelling fails", 1, async (chat, t) => {
      const log = t.mock.method(console, "error", () => {});
      chat.states[0] = "approved";
      chat.node.canCancel = false;
      await chat.resume({ rejects: 1 });
      assert.deepEqual([chat.refunds, log.mock.callCount()], [0, 1]);
      assert.match(log.mock.calls[0].arguments[0], /failed to cancel approval 4\.1\.0/);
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

test("ai: another user's history cannot cancel a request", { skip }, async (t) => {
  const log = t.mock.method(console, "warn", () => {});
  for (const rejects of [0, 1]) {
    const chat = await pausedChat(t, ai, false, 1);
    Object.assign(chat, { user: "eve", owner: "eve" });
    await chat.resume({ rejects });
    assert.deepEqual([chat.states[0], log.mock.callCount()], ["pending", rejects]);
  }
});

test("openai: a rejection that ends the run cancels its request", { skip }, async (t) => {
  const create = async (...args) => {
    const created = await openai(...args);
    created.agent.handoffs[0].toolUseBehavior = () => ({ isFinalOutput: true, finalOutput: "done" });
    return created;
  };
  const chat = await pausedChat(t, create, false, 1);
  await chat.resume({ rejects: 1 });
  for (let tries = 0; tries < 500 && chat.states[0] === "pending"; tries++) await sleep(10);
  assert.deepEqual(chat.states, ["cancelled"]);
});

test("langchain: a resume by id ignores the rejection of an earlier interrupt", { skip }, async (t) => {
  const { Command, interrupt, MemorySaver, MessagesAnnotation, START, StateGraph } =
    await import("@langchain/langgraph");
  const node = await approvalNode(t);
  const agent = await langchain(node.guard(), () => "refunded");
  const delegate = async () => {
    interrupt("Offer a voucher?");
    await agent.say([{ role: "user", content: "A-17" }]);
    return {};
  };
  const graph = new StateGraph(MessagesAnnotation)
    .addNode("delegate", delegate)
    .addEdge(START, "delegate")
    .compile({ checkpointer: new MemorySaver() });
  const config = { configurable: { thread_id: "thread" } };
  await graph.invoke({ messages: [] }, config);
  const { __interrupt__: pauses } = await graph.invoke(new Command({ resume: REJECTION }), config);
  node.states[0] = "approved";
  await graph.invoke(new Command({ resume: { [pauses[0].id]: true } }), config);
  assert.deepEqual(node.states, ["used"]);
});
