/** Tests the reservation and settlement of model calls, using real clients and frameworks and a fake model server. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Denied, governAgent, governClient, governModel, governProvider } from "../dist/index.js";
import { langchainMiddleware, Misconfigured, reserve } from "../dist/index.js";
import { allows, counts, denies, fakeNode, problem } from "./fake.js";
import { fakeModels, USED } from "./models.js";

const skip = !process.env.NETHICAL_TEST_FRAMEWORKS && "needs the agent frameworks: run `sdk/test frameworks`";
const spends = (name, code) =>
  test(name, { skip }, async (t) => code(await fakeNode(t, counts), await fakeModels(t), t));
const asking = (content = "hi", more) => ({
  model: "m-1",
  messages: [{ role: "user", content }],
  max_tokens: 50,
  ...more,
});

async function wrapped(guard, settings, name = "openai") {
  const { default: Client } = await import(name);
  return governClient(guard, new Client(settings));
}

async function all(stream) {
  const items = [];
  for await (const item of await stream) items.push(item);
  return items;
}

/** Checks the settlements. It polls, because an abandoned stream is settled shortly after it ends. */
async function checkOutcomes(node, expected) {
  for (let round = 0; round < 200 && node.outcomes().length < expected.length; round++) await sleep(10);
  assert.deepEqual(node.outcomes(), expected);
  assert.equal(node.modelCalls().length, expected.length);
}

spends("OpenAI", async (node, { settings }) => {
  const client = governClient(node.guard(), await wrapped(node.guard({ agent: "other" }), settings)).withOptions({});
  const { completions } = client.chat;
  assert.equal((await completions.create(asking("é".repeat(400_000), { n: 2 }))).choices[0].message.content, "hello");
  await completions.parse(asking());
  assert.ok((await all(completions.create(asking("hi", { stream: true })))).every(({ choices }) => choices[0]));
  assert.ok(
    (await completions.stream(asking("hi", { stream_options: { include_usage: true } })).finalChatCompletion()).usage,
  );
  await client.responses.create({ model: "m-1", input: "hi", previous_response_id: "r" });
  await client.responses.stream({ model: "m-1", input: "hi" }).finalResponse();
  await client.embeddings.create({ model: "m-1", input: "hi", encoding_format: "float" });
  await checkOutcomes(node, [...Array(6).fill(USED), { "tokens.input": 100 }]);
  const [long, , , , stored] = node.modelCalls();
  assert.deepEqual([long.name, long.agent_id, long.cost["tokens.output"]], ["m-1", "booking-bot", reserve(100, 600)]);
  assert.ok(JSON.stringify(long).length < 1000 && long.cost["tokens.input"].reserve > 800_000);
  assert.deepEqual(stored.cost, { in_flight: reserve(1, 600) });
});

spends("Anthropic", async (node, { settings }) => {
  const { messages } = await wrapped(node.guard(), settings, "@anthropic-ai/sdk");
  await messages.create(asking());
  await messages.stream(asking()).finalMessage();
  await messages.countTokens(asking());
  for await (const _ of await messages.create(asking("STALL", { stream: true }))) break;
  const known = { "tokens.input": 100, "tokens.cache_read": 60, "tokens.cache_write": 30 };
  await checkOutcomes(node, [{ ...known, ...USED }, { ...known, ...USED }, known]);
});

spends("only calls that never ran are free", async (node, { settings }) => {
  const create = async (body, more) =>
    (await wrapped(node.guard(), { ...settings, ...more })).chat.completions.create(body);
  await assert.rejects(create(asking("REFUSE"), { maxRetries: 1 }), /busy/);
  await assert.rejects(create(asking(), { baseURL: "http://127.0.0.1:2" }));
  await assert.rejects(create(asking("CUT")));
  await assert.rejects(create(asking("STALL"), { timeout: 300 }));
  await assert.rejects(all(create(asking("CUT", { stream: true }))));
  (await create(asking("STALL", { stream: true }))).controller.abort();
  await checkOutcomes(node, [undefined, undefined, undefined, {}, {}, {}, {}]);
});

for (const name of ["openai", "@anthropic-ai/sdk"]) {
  spends(`${name} does not send denied or unmeterable requests`, async (node, { settings, requests }) => {
    node.script[0] = denies;
    const client = (await wrapped(node.guard(), settings, name)).withOptions({ maxRetries: 2 });
    await assert.rejects((client.chat?.completions ?? client.messages).create(asking()), Denied);
    await assert.rejects(client.post("/v1/batches", { body: asking() }), Misconfigured);
    assert.deepEqual([node.requests.length, requests], [1, []]);
    await governClient(node.guard(), client, { ungoverned: ["/batches"] }).post("/v1/batches", { body: asking() });
  });
}

spends("a failed settlement is logged and the response is returned", async (node, { settings }, t) => {
  const logged = t.mock.method(console, "error", () => {});
  node.script.push(problem("reservation-expired", "refused", 409), counts, [200, { state: "late" }]);
  const client = await wrapped(node.guard(), settings);
  for (const _ of "ab") assert.ok((await client.chat.completions.create(asking())).choices);
  assert.equal(logged.mock.callCount(), 1);
});

spends("a client with an agent key omits costs", async (node, { settings }, t) => {
  const warned = t.mock.method(console, "warn", () => {});
  node.script.splice(0, 1, problem("cost-requires-gateway", "refused", 403), allows);
  const guard = node.guard();
  for (const agent of "ab") await (await wrapped(guard.forAgent(agent), settings)).chat.completions.create(asking());
  assert.deepEqual([warned.mock.callCount(), ...node.requests.map((one) => "cost" in one)], [1, true, false, false]);
});

/** Checks a framework's adapter. `run` and `stream` must each make one model call with the given prompt. */
async function checkFramework(node, requests, run, stream) {
  await run("hi");
  await stream("hi");
  await assert.rejects(run("REFUSE"));
  await stream("CUT").catch(String);
  await checkOutcomes(node, [USED, USED, undefined, {}]);
  assert.deepEqual([node.requests[0].name, node.requests[0].cost["tokens.output"]], ["m-1", reserve(50, 600)]);
  node.script[0] = denies;
  await assert.rejects(run("hi"), /no-refunds/);
  assert.equal(requests.length, 4);
}

spends("LangChain", async (node, { settings, requests }) => {
  const [{ createAgent, createMiddleware, ToolMessage }, { ChatOpenAI }] = [
    await import("langchain"),
    await import("@langchain/openai"),
  ];
  const model = new ChatOpenAI({ ...settings, model: "m-1", maxTokens: 50, configuration: settings });
  const agent = createAgent({ model, middleware: [createMiddleware(langchainMiddleware(node.guard(), ToolMessage))] });
  const stream = (text) => all(agent.stream({ messages: [text] }, { streamMode: "messages" }));
  await checkFramework(node, requests, (text) => agent.invoke({ messages: [text] }), stream);
});

for (const way of ["a model", "a provider", "a model and its client"]) {
  spends(`OpenAI Agents with ${way}`, async (node, { settings, requests }) => {
    const { Agent, OpenAIProvider, Runner } = await import("@openai/agents");
    const { default: OpenAI } = await import("openai");
    const openAIClient = way.endsWith("client") ? await wrapped(node.guard(), settings) : new OpenAI(settings);
    const isNamed = way === "a provider";
    const modelProvider = governProvider(node.guard(), new OpenAIProvider({ openAIClient, useResponses: !isNamed }));
    const model = isNamed ? "m-1" : await new OpenAIProvider({ openAIClient }).getModel("m-1");
    const agent = governAgent(node.guard(), new Agent({ name: "worker", model, modelSettings: { maxTokens: 50 } }));
    const runner = new Runner({ modelProvider, tracingDisabled: true });
    const stream = (text) => all(runner.run(agent, text, { stream: true }));
    await checkFramework(node, requests, (text) => runner.run(agent, text), stream);
  });
}

spends("Vercel AI SDK", async (node, { settings, requests }) => {
  const [{ embed, generateText, streamText }, { createOpenAI }] = [await import("ai"), await import("@ai-sdk/openai")];
  const openai = createOpenAI(settings);
  const options = { model: governModel(node.guard(), openai.chat("m-1")), maxOutputTokens: 50, maxRetries: 0 };
  const stream = (prompt) => all(streamText({ ...options, prompt, onError() {} }).textStream);
  await checkFramework(node, requests, (prompt) => generateText({ ...options, prompt }), stream);
  node.script[0] = counts;
  await embed({ model: governModel(node.guard(), openai.embedding("m-1")), value: "hi" });
  assert.deepEqual(node.outcomes().at(-1), { "tokens.input": 100 });
  assert.throws(() => governModel(node.guard(), "openai/m-1"), Misconfigured);
});
