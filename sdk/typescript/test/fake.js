/** A fake single-node cluster that returns scripted responses and records every request. */

import fs from "node:fs";
import { createServer } from "node:http";
import { syncBuiltinESMExports } from "node:module";
import { Nethical } from "../dist/index.js";

// Every test imports this module, so hide the developer's own connection profiles and settings here.
process.env.XDG_CONFIG_HOME = "/nonexistent";
for (const name of ["ENDPOINT", "TOKEN", "TENANT", "AGENT"]) delete process.env[`NETHICAL_${name}`];
const { readFileSync } = fs;
fs.readFileSync = (path, options) =>
  readFileSync(path === "/etc/nethical/profile.json" ? "/nonexistent" : path, options);
syncBuiltinESMExports();

/** A script entry that closes the connection without a response. */
export const CUT = [0, ""];
/** The response of a proxy whose nodes are down. */
export const DOWN = [503, "no healthy upstream"];
export const READY = [200, { ready: true }];

/** Builds a decision that allows the action, with the fields in `more` overridden. */
export const decision = (request, more = {}) => ({
  request_id: request.request_id,
  decision_id: "4.1.7",
  verdict: "allow",
  allowed: true,
  reasons: [],
  obligations: [],
  revision: { policy: 3, bundle: "ab" },
  agent: { state: "active" },
  ...more,
});

export const answers = (more) => (request) => [200, decision(request, more)];
export const allows = answers({});
export const denies = answers({
  verdict: "block",
  allowed: false,
  reasons: [{ code: "policy", detail: "no-refunds: refunds need a person" }],
});
export const escalates = answers({ verdict: "escalate", allowed: false, approval: { id: "4.1.6", state: "pending" } });
/** Responds that an identical action is already waiting for approval. */
export const waits = answers({
  verdict: "escalate",
  allowed: false,
  approval: { id: "4.1.6", state: "pending" },
  reasons: [{ code: "approval-pending", detail: "waits" }],
});
export const SECRET = "hunter2";
export const NOTICE = "Values were redacted.";
/** Allows every request, and redacts `SECRET` in observations. */
export function redactsSecrets(request) {
  const content = JSON.stringify(request.content ?? null);
  if (!content.includes(SECRET)) return allows(request);
  const value = { content: JSON.parse(content.replaceAll(SECRET, "[SECRET]")) };
  const transform = { path: "args", value, notice: NOTICE };
  return answers({ verdict: "restrict", obligations: [{ id: "redact:minimal" }], transform })(request);
}
/** A sample tool. The command `env` returns a secret, and `fail` throws an error that contains the secret. */
export function execute({ command }) {
  if (command === "fail") throw new RangeError(`bad key ${SECRET}`);
  return command === "env" ? `key ${SECRET}` : `ran ${command}`;
}
export const settled = [200, { state: "committed" }];
/** Allows every action with a reservation, and accepts every settlement. */
export const counts = (request) => (request.request_id ? answers({ reservation: {} })(request) : settled);

/** Builds an error response in the format that real nodes use. */
export const problem = (code, kind, status, more = {}) => [
  status,
  { code, class: kind, detail: `it is ${code}`, advice: "Do this.", request_id: "r", ...more },
];

/** Starts a node that responds with one entry of `script` per request, and repeats the last entry. */
export async function fakeNode(test, ...script) {
  const [requests, paths, keys] = [[], [], []];
  const server = createServer(async (incoming, outgoing) => {
    if (incoming.url === "/readyz") {
      const [status, body] = incoming.headers.authorization ? problem("not-ready", "retry", 503) : node.health;
      return outgoing.writeHead(status).end(JSON.stringify(body));
    }
    let text = "";
    for await (const part of incoming) text += part;
    requests.push(incoming.method === "GET" ? {} : JSON.parse(text));
    paths.push(incoming.url);
    keys.push(incoming.headers.authorization);
    const entry = script.length > 1 ? script.shift() : script[0];
    const [status, body, headers] = typeof entry === "function" ? entry(requests.at(-1), incoming.url) : entry;
    if (status === 0) return incoming.socket.destroy();
    outgoing.writeHead(status, headers).end(typeof body === "string" ? body : JSON.stringify(body));
  });
  await new Promise((done) => server.listen(0, "127.0.0.1", done));
  test.after(() => {
    server.close();
    server.closeAllConnections();
  });
  const url = `http://127.0.0.1:${server.address().port}`;
  const guard = (settings) => new Nethical({ endpoints: url, tenant: "airline", agent: "booking-bot", ...settings });
  /** The body of each settlement. `undefined` means that the reservation was released. */
  const outcomes = () =>
    requests.filter((_, at) => paths[at].endsWith("/outcome")).map((body) => (body.release ? undefined : body));
  const modelCalls = () => requests.filter((request) => request.kind === "model_call");
  const tasks = () => requests.map(({ context }) => context?.task?.tools);
  const goDown = () => {
    script.splice(0, Infinity, DOWN);
    node.health = DOWN;
  };
  const node = { script, requests, paths, keys, url, guard, outcomes, modelCalls, tasks, health: READY, goDown };
  return node;
}

/**
 * Starts a node on which tool calls need approval. An approval covers one set of facts.
 *
 * `states` has the state of each approval. Their ids are `4.1.0`, `4.1.1` and so on.
 */
export async function approvalNode(test) {
  const [states, covered] = [[], []];
  const numberIn = (text) => Number(text.match(/4\.1\.(\d+)/)[1]);
  const view = (number) => ({ id: `4.1.${number}`, state: states[number] });

  const cancel = (number) => {
    const isValid = node.canCancel && ["pending", "approved", "cancelled"].includes(states[number]);
    if (!isValid) return problem("approval-conflict", "refused", 409);
    states[number] = "cancelled";
    return [200, view(number)];
  };
  const decide = (request) => {
    const named = request.approval ? states[numberIn(request.approval)] : "pending";
    if (!["pending", "approved"].includes(named)) {
      const code = `approval-${["expired", "denied"].includes(named) ? named : "ended"}`;
      return { verdict: "block", allowed: false, reasons: [{ code }] };
    }

    const [facts, isDryRun] = [JSON.stringify(request.context?.facts), "mode" in request.options];
    const escalation = { verdict: "escalate", allowed: false };
    const reasons = [{ code: "approval-pending" }];
    for (const [number, state] of states.entries()) {
      if (covered[number] !== facts) continue;
      if (state === "pending") return { ...escalation, approval: view(number), reasons };
      if (state !== "approved") continue;
      if (!isDryRun) states[number] = "used";
      return {};
    }
    if (isDryRun) return escalation;
    covered.push(facts);
    return { ...escalation, approval: view(states.push("pending") - 1) };
  };

  const node = await fakeNode(test, (request, path) => {
    if (path.endsWith("/cancel")) return cancel(numberIn(path));
    if (path.startsWith("/v1/approvals/")) return [200, view(numberIn(path))];
    return answers(request.kind === "tool_call" ? decide(request) : {})(request);
  });
  return Object.assign(node, { states, canCancel: true });
}
