/** Tests sessions, user messages and pauses in the real agent frameworks. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { governAgent } from "../dist/index.js";
import { ai, langchain, openai } from "./agents.js";
import { allows, denies, escalates, fakeNode, problem } from "./fake.js";

const skip = !process.env.NETHICAL_TEST_FRAMEWORKS && "needs the agent frameworks: run `sdk/test frameworks`";
const said = (content) => [{ role: "user", content }];
const MIA = { user: "mia", session: "s", facts: (_, { order }) => ({ order }) };

/** Defines a test with a node that answers tool calls with `shop.verdict`, and allows everything else. */
function conversation(name, code) {
  test(name, { skip }, async (t) => {
    const node = await fakeNode(t, (request, path) => {
      if (path.startsWith("/v1/approvals")) return problem("not-found", "refused", 404);
      return (request.kind === "tool_call" ? shop.verdict : allows)(request);
    });
    const shop = {
      node,
      verdict: allows,
      guard: node.guard(),
      requests: node.requests,
      ran: [],
      refund: ({ order }) => `refund ${shop.ran.push(order)}`,
      calls: () => node.requests.filter(({ kind }) => kind === "tool_call").map(({ request_id, ...action }) => action),
      prompts: () => node.requests.filter(({ from }) => from === "user").map(({ content }) => content),
      // The run is read in another user's scope, which must not affect a stream.
      run: async (start, scope = MIA) => shop.guard.scope({ user: "reader" }, await shop.guard.scope(scope, start)),
    };
    await code(shop);
  });
}

const openaiWithMcp = (guard, execute, options) => openai(guard, execute, { ...options, isMcp: true });

for (const create of [langchain, openai, openaiWithMcp, ai]) {
  for (const isStreamed of [false, true]) {
    const name = create.name + (isStreamed ? ", streamed" : "");

    conversation(`${name}: concurrent users share an agent but not a scope`, async (shop) => {
      const agent = await create(shop.guard, shop.refund, { isStreamed });
      await Promise.all([..."abc"].map((id) => shop.run(() => agent.say(said(id)), { ...MIA, user: id, session: id })));
      for (const { session, context, agent_id: id } of shop.requests) {
        assert.deepEqual([id, context.user], ["booking-bot", session]);
      }
      const calls = shop.calls().map(({ session, args, context }) => session + args.order + context.facts.order);
      assert.deepEqual(calls.sort(), ["aaa", "bbb", "ccc"]);
      assert.equal(shop.calls()[0].context.sub_agent, create === ai ? undefined : "clerk");
    });

    conversation(`${name}: a call that is resumed during an outage can be resumed again`, async (shop) => {
      shop.verdict = escalates;
      const agent = await create(shop.guard, shop.refund, { onPause() {} });
      const { saved } = await shop.run(() => agent.say(said("A-17")));
      const resume = async (guard) => (await create(guard, shop.refund, { isStreamed, saved })).resume({});

      shop.node.goDown();
      await assert.rejects(shop.run(() => resume(shop.node.guard({ failOpen: true, deadlineMs: 100 }))));
      shop.node.script[0] = allows;
      await shop.run(() => resume(shop.guard));
      assert.deepEqual(shop.ran, ["A-17"]);
    });

    conversation(`${name}: a resumed run keeps its task`, async (shop) => {
      for (const resumed of [{}, { tools: ["*"] }]) {
        shop.requests.length = 0;
        shop.verdict = escalates;
        const agent = await create(shop.guard, shop.refund, { isStreamed, onPause() {} });
        const { saved } = await shop.run(() => agent.say(said("A-17")), { ...MIA, tools: ["re*"] });

        shop.verdict = allows;
        const restarted = await create(shop.node.guard(), shop.refund, { isStreamed, saved });
        await shop.run(() => restarted.resume({}), { ...MIA, ...resumed });
        // Only LangChain's model calls have access to the restored task.
        const tasks = shop.node
          .tasks()
          .filter((_, at) => create === langchain || shop.requests[at].kind !== "model_call");
        assert.deepEqual([shop.calls().length, tasks], [2, tasks.map(() => ["re*"])]);

        await shop.run(() => restarted.say(said("B-2")), { ...MIA, tools: ["refund"] });
        assert.deepEqual(shop.calls().at(-1).context.task, { tools: ["refund"] });
      }
    });

    conversation(`${name}: an escalation pauses, and the cluster decides the resumed call`, async (shop) => {
      for (const verdict of [allows, denies, escalates]) {
        for (const approves of [false, true]) {
          shop.requests.length = shop.ran.length = 0;
          shop.verdict = escalates;
          const pauses = [];
          const options = { isStreamed, onPause: (pause) => pauses.push([pause.approval, pause.user, pause.session]) };
          const agent = await create(shop.guard, shop.refund, options);
          const { isPaused, saved } = await shop.run(() => agent.say(said("A-17")));
          assert.deepEqual([isPaused, pauses, shop.ran], [true, [["4.1.6", "mia", "s"]], []]);

          shop.verdict = verdict;
          const restarted = await create(shop.guard, shop.refund, { ...options, saved });
          const result = await shop.run(() => restarted.resume({ approves }));
          assert.deepEqual(shop.ran, verdict === allows ? ["A-17"] : []);
          const [first] = shop.calls();
          assert.deepEqual(shop.calls(), [first, { ...first, approval: "4.1.6" }]);
          if (verdict === denies) assert.match(JSON.stringify(result.history), /no-refunds/);
          const canPauseAgain = create === langchain || (create !== ai && !approves);
          assert.equal(result.isPaused, verdict === escalates && canPauseAgain);
          assert.deepEqual(shop.prompts(), ["A-17"]);
        }
      }
    });
  }

  for (const approves of [false, true]) {
    conversation(`${create.name}: a resumed call does not fail open (approves: ${approves})`, async (shop) => {
      shop.verdict = escalates;
      const agent = await create(shop.guard, shop.refund, { onPause() {} });
      const { saved } = await shop.run(() => agent.say(said("A-17")));

      shop.node.goDown();
      const restarted = await create(shop.node.guard({ failOpen: true, deadlineMs: 100 }), shop.refund, { saved });
      await assert.rejects(
        shop.run(() => restarted.resume({ approves })),
        /no decision was received/,
      );
      await shop.run(() => restarted.say(said("A-17")));
      await shop.run(() => restarted.say(said("B-2")));
      await shop.run(() => restarted.say(said("C-3")), { ...MIA, user: "bob", session: "t" });
      assert.deepEqual(shop.ran, ["C-3"]);
    });
  }

  conversation(`${create.name}: a tool call needs a session`, async (shop) => {
    const agent = await create(shop.guard, shop.refund);
    await assert.rejects(agent.say(said("A-17")), /has no session: run it inside guard.scope/);
    assert.deepEqual([shop.ran, shop.prompts()], [[], []]);
  });
}

for (const [create, options] of [[langchain], [ai], [openai], [openai, { needsApproval: async (_) => false }]]) {
  const name = create.name + (options ? " with an approval condition" : "");
  conversation(`${name}: only the user's messages are reported, once each`, async (shop) => {
    const inner = await create(shop.guard, shop.refund);
    const agent = await create(shop.guard, () => inner.say(said("from a model")).then(() => "done"), options);
    await shop.guard.scope(MIA, async () => {
      const { history } = await shop.run(() => agent.say(said("first")));
      await shop.run(() => agent.say([...history, ...said("second")]));
    });
    assert.deepEqual([shop.prompts(), shop.ran.length], [["first", "second"], 2]);
    const first = shop.requests.find(({ kind }) => kind !== "model_call");
    assert.deepEqual([first.source, first.session], ["prompt", "s"]);

    const silent = await create(shop.guard, shop.refund, { reportPrompts: false });
    await shop.run(() => silent.say(said("from a model")));
    assert.equal(shop.prompts().length, 2);
  });
}

for (const create of [openai, ai]) {
  conversation(`${create.name}: a tool's own approval comes before the decision`, async (shop) => {
    const agent = await create(shop.guard, shop.refund, { needsApproval: true });
    const { isPaused } = await shop.run(() => agent.say(said("A-17")));
    assert.deepEqual([isPaused, shop.calls()], [true, []]);
  });
}

conversation("langchain: the model reads an escalation if there is no checkpointer", async (shop) => {
  shop.verdict = escalates;
  const agent = await langchain(shop.guard, shop.refund);
  const { history } = await shop.run(() => agent.say(said("A-17")));
  assert.match(history.at(-2).content, /approval 4\.1\.6/);
});

conversation("langchain: the input of a subgraph is not reported", async (shop) => {
  const { MessagesAnnotation, START, StateGraph } = await import("@langchain/langgraph");
  const agent = await langchain(shop.guard, shop.refund);
  const delegate = () => agent.say(said("from a model")).then(() => ({}));
  const graph = new StateGraph(MessagesAnnotation).addNode("delegate", delegate).addEdge(START, "delegate").compile();
  await shop.guard.scope(MIA, () => graph.invoke({ messages: [] }));
  assert.deepEqual([shop.prompts(), shop.ran.length], [[], 1]);
});

conversation("langchain: an agent and its sub-agent keep their separate tasks after a pause", async (shop) => {
  const create = async (guard, saved) => {
    const inner = await langchain(guard, shop.refund);
    const delegate = () => guard.scope({ tools: ["refund"] }, () => inner.say(said("inner"))).then(() => "done");
    return langchain(guard, delegate, { saved, onPause() {} });
  };
  shop.verdict = (request) => (request.args.order === "inner" ? escalates : allows)(request);
  const agent = await create(shop.guard);
  const { saved } = await shop.run(() => agent.say(said("outer")), { ...MIA, tools: ["re*"] });

  shop.verdict = allows;
  const restarted = await create(shop.node.guard(), saved);
  await shop.run(() => restarted.resume({}));
  const tasks = shop.calls().map(({ context }) => context.task.tools.join());
  assert.deepEqual(tasks, ["re*", "refund", "re*", "refund"]);
});

conversation("openai: a context that is used again does not keep the earlier task", async (shop) => {
  const { run, RunContext } = await import("@openai/agents");
  const agent = governAgent(shop.guard, (await openai(shop.guard, shop.refund)).agent);
  const context = new RunContext();
  for (const scope of [{ tools: [] }, { tools: ["refund"] }, {}, { tools: [] }]) {
    await shop.guard.scope({ ...MIA, ...scope }, () => run(agent, "A-17", { context }));
  }
  const tasks = shop.calls().map(({ context }) => context.task?.tools);
  assert.deepEqual(tasks, [[], ["refund"], undefined, []]);
});

conversation("openai: the group id is the default session", async (shop) => {
  const { withTrace } = await import("@openai/agents");
  const agent = await openai(shop.guard, shop.refund);
  await withTrace("support", () => agent.say(said("A-17")), { groupId: "group" });
  assert.deepEqual([...new Set(shop.requests.map(({ session }) => session))], ["group"]);
});

conversation("openai: the input of a guardrail's agent is not reported", async (shop) => {
  const checker = await openai(shop.guard, shop.refund);
  const { agent, say } = await openai(shop.guard, shop.refund);
  const execute = ({ agentOutput }) =>
    checker.say(agentOutput).then(() => ({ tripwireTriggered: false, outputInfo: null }));
  agent.handoffs[0].outputGuardrails = [{ name: "tone", execute }];
  await shop.run(() => say("A-17"));
  assert.deepEqual([shop.prompts(), shop.ran], [["A-17"], ["A-17", "done"]]);
});

conversation("ai: a generator tool runs in the scope, and its last value is inspected", async (shop) => {
  const agent = await ai(shop.guard, async function* () {
    yield "working";
    yield (await shop.guard.authorize("look")).request.context.user;
  });
  await shop.run(() => agent.say(said("A-17")));
  assert.equal(shop.requests.find(({ source }) => source === "refund").content, "mia");
});

for (const [version, orders, shouldPause] of [
  ["v1", "a,b", false],
  ["v1", "b", true],
  ["v2", "a,b", true],
]) {
  conversation(`langchain ${version}, orders ${orders}: resuming repeats no other tool call`, async (shop) => {
    shop.verdict = (request) => (request.args.order === "b" ? escalates : allows)(request);
    const agent = await langchain(shop.guard, shop.refund, { version, onPause() {} });
    const { isPaused, history } = await shop.run(() => agent.say(said(orders)));
    assert.equal(isPaused, shouldPause);
    if (!isPaused) return assert.match(history.at(-2).content, /repeat exactly this call/);

    shop.verdict = allows;
    await shop.run(() => agent.resume({}));
    assert.equal(shop.ran.join(), orders);
  });
}

for (const create of [langchain, openai]) {
  conversation(`${create.name}: a nested run for another user does not inherit the conversation`, async (shop) => {
    const { withTrace } = await import("@openai/agents");
    const inner = await create(shop.guard, shop.refund);
    const delegate = () => shop.run(() => inner.say(said("B-2")), { user: "eve" }).then(() => "done");
    const agent = await create(shop.guard, delegate, { onPause() {} });
    await withTrace("support", () => shop.run(() => agent.say(said("A-17")), { user: "mia" }), { groupId: "thread" });
    const sessions = shop.calls().map(({ session }) => session);
    assert.deepEqual(sessions, ["thread", undefined]);
  });
}

conversation("langchain: only the new and changed messages of a handoff are reported", async (shop) => {
  const { ToolMessage } = await import("langchain");
  const { Command } = await import("@langchain/langgraph");
  const agent = await langchain(shop.guard, (_, { state: { messages } }) => {
    messages[0].content = "changed";
    return new Command({ update: { messages: [...messages, new ToolMessage({ content: "b", tool_call_id: "c1" })] } });
  });
  await shop.run(() => agent.say([...said("a"), ...said("b")]));
  assert.deepEqual(shop.requests.find(({ source }) => source === "refund").content, ["changed", "b"]);
});

conversation("openai: neither an agent nor its tool can be moved to another tenant", async (shop) => {
  const { Agent, tool } = await import("@openai/agents");
  const parameters = { type: "object", properties: {}, required: [], additionalProperties: false };
  const tools = [tool({ name: "refund", description: "Refunds", parameters, execute: shop.refund })];
  const agent = governAgent(shop.guard, new Agent({ name: "clerk", model: {}, tools }));
  const bank = shop.node.guard({ tenant: "bank" });
  assert.throws(() => governAgent(bank, agent), /clerk is governed for another tenant/);
  assert.throws(() => governAgent(bank, new Agent({ name: "clerk", model: {}, tools })), /refund is governed/);
});
