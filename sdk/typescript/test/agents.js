/**
 * The same scripted agent in each framework. Its model calls the tool `refund` for each of the comma-separated
 * orders in a user message, and then answers "done".
 *
 * `say(messages)` and `resume(how)` start a run, and return a function that reads it to its end. That function
 * returns `{ isPaused, saved, history }`. To resume a run, pass `saved` to a new instance of the agent.
 * `how.rejects` is the number of paused calls to reject.
 */

import { governAgent, governModel, governTools, langchainMiddleware } from "../dist/index.js";

export const SCHEMA = {
  type: "object",
  properties: { order: { type: "string" } },
  required: ["order"],
  additionalProperties: false,
};

export const REJECTION = { type: "reject", message: "the customer keeps the order" };

const ordersIn = ({ content }) => (content[0].text ?? content).split(",");

export async function langchain(guard, execute, settings = {}) {
  const { isStreamed, saved, signal, version, schema = SCHEMA, ...options } = settings;
  const { AIMessage, createAgent, createMiddleware, tool, ToolMessage } = await import("langchain");
  const { FakeListChatModel } = await import("@langchain/core/utils/testing");
  const { Command, MemorySaver } = await import("@langchain/langgraph");
  class Scripted extends FakeListChatModel {
    bindTools() {
      return this;
    }
    async _generate(messages) {
      const last = messages.at(-1);
      const orders = last.type === "human" ? ordersIn(last) : [];
      const calls = orders.map((order, index) => ({ name: "refund", args: { order }, id: `c${index + 1}` }));
      return { generations: [{ text: "", message: new AIMessage({ content: "done", tool_calls: calls }) }] };
    }
  }
  const checkpointer = saved?.checkpointer ?? (options.onPause && new MemorySaver());
  const agent = createAgent({
    name: "clerk",
    model: new Scripted({ responses: [""] }),
    tools: [tool(execute, { name: "refund", description: "Refunds", schema })],
    middleware: [createMiddleware(langchainMiddleware(guard, ToolMessage, options))],
    checkpointer,
    version,
  });
  const config = checkpointer ? { signal, configurable: { thread_id: "thread" } } : { signal };
  const start = async (input) => {
    const states = isStreamed
      ? await agent.stream(input, { ...config, streamMode: "values" })
      : [await agent.invoke(input, config)];
    return async () => {
      const state = {};
      const pauses = [];
      for await (const values of states) {
        Object.assign(state, values);
        pauses.push(...(values.__interrupt__ ?? []));
      }
      return { isPaused: !!pauses[0]?.value.approval, saved: { checkpointer, pauses }, history: state.messages };
    };
  };
  const resume = ({ approves, rejects }) => {
    if (!rejects) return start(approves ? new Command({ resume: true }) : null);
    if (rejects === saved.pauses.length) return start(new Command({ resume: { decisions: [REJECTION] } }));
    const answers = saved.pauses.slice(0, rejects).map(({ id }) => [id, REJECTION]);
    return start(new Command({ resume: Object.fromEntries(answers) }));
  };
  return { say: (messages) => start({ messages }), resume };
}

export async function openai(guard, execute, settings = {}) {
  const { isStreamed, saved, signal, needsApproval, isMcp, schema = SCHEMA, ...options } = settings;
  const { Agent, run, RunState, setTraceProcessors, tool, Usage } = await import("@openai/agents");
  setTraceProcessors([]);
  const call = (name, args) => ({
    type: "function_call",
    callId: crypto.randomUUID(),
    name,
    arguments: JSON.stringify(args),
  });
  const next = ({ input, handoffs }) => {
    if (handoffs.length > 0) return [call(handoffs[0].toolName, {})];
    const orders = ordersIn(input.findLast(({ role }) => role === "user"));
    if (input.at(-1).name !== "refund") return orders.map((order) => call("refund", { order }));
    const content = [{ type: "output_text", text: "done" }];
    return [{ type: "message", role: "assistant", status: "completed", content }];
  };
  const model = {
    getResponse: async (request) => ({ usage: new Usage(), output: next(request) }),
    async *getStreamedResponse(request) {
      const usage = { inputTokens: 1, outputTokens: 1, totalTokens: 2 };
      yield { type: "response_done", response: { id: "r", usage, output: next(request) } };
    },
  };
  const server = {
    name: "shop",
    listTools: async () => [{ name: "refund", inputSchema: SCHEMA }],
    callTool: async (_, args) => [{ type: "text", text: await execute(args) }],
  };
  const refund = tool({ name: "refund", description: "Refunds", parameters: schema, execute, needsApproval });
  const shared = isMcp ? { model, mcpServers: [server] } : { model, tools: [refund] };
  const handoffs = ["clerk", "manager"].map((name) => new Agent({ name, ...shared }));
  const agent = new Agent({ name: "triage", handoffs, ...shared });
  const start = async (input) => {
    const result = await run(governAgent(guard, agent, options), input, { stream: isStreamed, signal });
    return async () => {
      if (isStreamed) for await (const _ of result);
      return { isPaused: result.interruptions.length > 0, saved: result.state.toString(), history: result.history };
    };
  };
  const resume = async ({ approves, rejects = 0 }) => {
    const state = await RunState.fromString(governAgent(guard, agent, options), saved);
    if (approves) state.approve(state.getInterruptions()[0]);
    for (const item of state.getInterruptions().slice(0, rejects)) state.reject(item, { message: REJECTION.message });
    return start(state);
  };
  return { agent, say: start, resume };
}

export async function ai(guard, execute, { isStreamed, saved, signal, needsApproval, schema, ...options } = {}) {
  const { generateText, jsonSchema, simulateStreamingMiddleware, stepCountIs, streamText, wrapLanguageModel } =
    await import("ai");
  const { MockLanguageModelV3 } = await import("ai/test");
  const doGenerate = async ({ prompt }) => {
    const last = prompt.at(-1);
    const call = (order, index) => ({
      type: "tool-call",
      toolCallId: `c${prompt.length}-${index}`,
      toolName: "refund",
      input: JSON.stringify({ order }),
    });
    const [content, unified] =
      last.role === "user" ? [ordersIn(last).map(call), "tool-calls"] : [[{ type: "text", text: "done" }], "stop"];
    const usage = { inputTokens: { total: 1 }, outputTokens: { total: 1 } };
    return { content, finishReason: { unified }, usage, warnings: [] };
  };
  const scripted = new MockLanguageModelV3({ doGenerate });
  const model = governModel(guard, wrapLanguageModel({ model: scripted, middleware: simulateStreamingMiddleware() }));
  const inputSchema = schema ?? jsonSchema(SCHEMA);
  const tools = governTools(guard, { refund: { inputSchema, execute, needsApproval } }, options);
  const say = async (messages) => {
    const settings = { model, tools, messages, stopWhen: stepCountIs(3), abortSignal: signal };
    const result = await (isStreamed ? streamText : generateText)(settings);
    return async () => {
      const requests = (await result.content).filter(({ type }) => type === "tool-approval-request");
      const history = [...messages, ...(await result.response).messages];
      const response = { type: "tool-approval-response", approved: true };
      const content = requests.map(({ approvalId }) => ({ ...response, approvalId }));
      const isPaused = requests.length > 0;
      return { isPaused, saved: JSON.stringify([...history, { role: "tool", content }]), history };
    };
  };
  const resume = ({ rejects = 0 } = {}) => {
    const messages = JSON.parse(saved);
    for (const response of messages.at(-1).content.slice(0, rejects)) {
      Object.assign(response, { approved: false, reason: REJECTION.message });
    }
    return say(messages);
  };
  return { say, resume };
}
