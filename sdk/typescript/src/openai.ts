/** Guardrails for the OpenAI Agents SDK: every tool call and model call is decided first. */

import type { Nethical } from "./client.js";
import { isObject, type Decision, type Json } from "./decision.js";
import { Misconfigured, NethicalError } from "./errors.js";
import { plain } from "./request.js";
import { member, ModelCall, overridden, tokens, UNNAMED } from "./spend.js";

/** Begins the result that the SDK makes of a tool's error. Guardrails get no other sign of it. */
const FAILURE = "An error occurred while running the tool";

/** The decisions of tool calls that run, from one guardrail to the other. */
const running = new WeakMap<object, Decision>();
/** The model inside each governed one, so that a model that is governed again counts once. */
const originals = new WeakMap<object, Model>();
/** True once models that are given by name are governed, or a warning has been printed. */
let areNamesHandled = false;

interface Outcome {
  behavior: { type: "allow" } | { type: "rejectContent"; message: string };
}
interface Call {
  agent: { name: string };
  toolCall: { name: string; arguments: string };
  output?: unknown;
}
interface Guardrail {
  type: string;
  name: string;
  run: (call: Call) => Promise<Outcome>;
}
interface Model {
  getResponse(request: Json): Promise<Json>;
  getStreamedResponse(request: Json): AsyncIterable<Json>;
}
interface Agent {
  name: string;
  model: unknown;
  // eslint-disable-next-line @typescript-eslint/no-explicit-any
  tools: any[];
  // eslint-disable-next-line @typescript-eslint/no-explicit-any
  mcpServers: any[];
  // eslint-disable-next-line @typescript-eslint/no-explicit-any
  handoffs: any[];
}

/**
 * Governs an agent, its MCP servers, and the agents that it hands over to.
 *
 * The model is told why a call is denied. Refuses tools that run where no guardrail sees them,
 * unless `ungoverned` names them. An agent that is a tool of another one is governed by itself.
 * A model that is given by name is chosen by the runner, and needs `governProvider`.
 */
export function governAgent<A extends Agent>(
  guard: Nethical,
  agent: A,
  { observe = true, ungoverned = [] as string[] } = {},
): A {
  const before: Guardrail = { type: "tool_input", name: "nethical", run: (call) => asked(guard, call) };
  const after: Guardrail = { type: "tool_output", name: "nethical", run: (call) => read(guard, call, observe) };
  const added = (own: Guardrail[], others: Guardrail[] | undefined): Guardrail[] => [
    ...own,
    ...(others ?? []).filter((guardrail) => guardrail.name !== "nethical"),
  ];
  const waiting: Agent[] = [agent];
  for (const one of waiting) {
    if (isObject(one.model)) one.model = governed(guard.forAgent(guard.agent ?? one.name), one.model);
    else if (!areNamesHandled) warnOfName(one);
    for (const tool of one.tools) {
      if (tool.type === "function") {
        tool.inputGuardrails = added([before], tool.inputGuardrails);
        tool.outputGuardrails = added([after], tool.outputGuardrails);
      } else if (!ungoverned.includes(tool.name)) {
        const way = `remove it, or say ungoverned: ["${tool.name}"]`;
        throw new Misconfigured(`tool ${tool.name} runs where nobody can stop it: ${way}`);
      }
    }
    for (const server of one.mcpServers) {
      server.toolInputGuardrails = added([before], server.toolInputGuardrails);
      server.toolOutputGuardrails = added([after], server.toolOutputGuardrails);
    }
    const targets = one.handoffs.map((handoff): Agent => handoff.agent ?? handoff);
    waiting.push(...targets.filter((target) => !waiting.includes(target)));
  }
  return agent;
}

async function asked(guard: Nethical, { agent, toolCall }: Call): Promise<Outcome> {
  return outcome(async () => {
    await leave(guard, toolCall);
    const decision = await guard.forAgent(guard.agent ?? agent.name).start(toolCall.name, argumentsOf(toolCall));
    running.set(toolCall, decision);
    if (JSON.stringify(decision.args) === JSON.stringify(decision.request.args)) return undefined;
    await leave(guard, toolCall);
    // A guardrail cannot replace arguments, but the model can.
    const allowed = JSON.stringify(decision.args);
    return `Not allowed with these arguments. Call it again with exactly these: ${allowed}`;
  });
}

/** Gives back the place that a tool call has under concurrency limits. */
async function leave(guard: Nethical, toolCall: object): Promise<void> {
  const decision = running.get(toolCall);
  running.delete(toolCall);
  if (decision) await guard.finish(decision, {});
}

async function read(guard: Nethical, { agent, toolCall, output }: Call, observe: boolean): Promise<Outcome> {
  return outcome(async () => {
    await leave(guard, toolCall);
    if (!observe) return undefined;
    const call = { args: argumentsOf(toolCall), failed: typeof output === "string" && output.startsWith(FAILURE) };
    const [client, sent] = [guard.forAgent(guard.agent ?? agent.name), plain(output, "output")];
    const shown = await client.filterResult(toolCall.name, sent, undefined, call);
    if (shown === sent) return undefined;
    // The model reads the message of a rejection in the place of the result.
    return typeof shown === "string" ? shown : JSON.stringify(shown);
  });
}

/** Returns the arguments of a call as one object. Throws `SyntaxError` if they are not JSON. */
function argumentsOf(toolCall: Call["toolCall"]): Json {
  const given: unknown = JSON.parse(toolCall.arguments || "{}");
  return isObject(given) ? given : { input: given };
}

/** Turns a refusal into what the model reads. What a model cannot fix ends the run. */
async function outcome(judge: () => Promise<string | undefined>): Promise<Outcome> {
  try {
    const message = await judge();
    return { behavior: message === undefined ? { type: "allow" } : { type: "rejectContent", message } };
  } catch (error) {
    const isForModel = error instanceof SyntaxError || (error instanceof NethicalError && !error.endsRun);
    if (!isForModel) throw error;
    return { behavior: { type: "rejectContent", message: error.message } };
  }
}

/**
 * Governs the models that agents give by name:
 * `setDefaultModelProvider(governProvider(guard, new OpenAIProvider()))`. A denial ends the run.
 */
export function governProvider<P extends { getModel(name?: string): unknown }>(guard: Nethical, provider: P): P {
  guard.name();
  areNamesHandled = true;
  const getModel = async (name?: string) => governed(guard, (await provider.getModel(name)) as object, name);
  return overridden(provider, { getModel });
}

function warnOfName(agent: Agent): void {
  areNamesHandled = true;
  const way = "first say setDefaultModelProvider(governProvider(guard, new OpenAIProvider()))";
  console.warn(`nethical: model calls of ${agent.name} are not governed, because its model is only a name: ${way}`);
}

function governed(guard: Nethical, given: object, name?: string): Model {
  const model = originals.get(given) ?? (given as Model);
  const known = [member(model, "model"), member(model, "_model"), name].find((one) => one && typeof one === "string");
  const begin = (request: Json) =>
    ModelCall.begin(guard, String(known ?? UNNAMED + model.constructor.name), {
      max_tokens: member(request, "modelSettings", "maxTokens"),
      ...(member(request, "modelSettings", "providerData") as Json),
      input: [request.systemInstructions, request.input, request.handoffs, request.outputType],
      tools: request.tools,
      prompt: request.prompt,
      conversation: request.previousResponseId ?? request.conversationId,
    });
  const view = overridden(model, {
    async getResponse(request: Json) {
      const call = await begin(request);
      const response = await call.attempt(() => model.getResponse(request));
      await call.end(tokens(response.usage));
      return response;
    },
    async *getStreamedResponse(request: Json) {
      const events = model.getStreamedResponse(request)[Symbol.asyncIterator]();
      const call = await begin(request);
      let usage: unknown;
      try {
        for (let next = await call.attempt(() => events.next()); !next.done; next = await events.next()) {
          if (next.value.type === "response_done") usage = member(next.value, "response", "usage");
          yield next.value;
        }
      } finally {
        await Promise.allSettled([call.end(tokens(usage)), events.return?.()]);
      }
    },
  });
  originals.set(view, model);
  return view;
}
