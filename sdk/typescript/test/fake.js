/** A tiny cluster of one node that answers from a script. It records every request. */

import { createServer } from "node:http";
import { Nethical } from "../dist/index.js";

/** Ends a connection without an answer. */
export const CUT = [0, ""];

/** An answer that allows, with whatever a test changes. */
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
/** Says that nobody has answered the approval that the request names. */
export const waits = answers({
  verdict: "escalate",
  allowed: false,
  reasons: [{ code: "approval-pending", detail: "waits" }],
});
export const SECRET = "hunter2";
/** Allows everything, with a label in the place of `SECRET` in an observation. */
export function redactsSecrets(request) {
  const content = JSON.stringify(request.content ?? null);
  if (!content.includes(SECRET)) return allows(request);
  const transform = { path: "args", value: { content: JSON.parse(content.replaceAll(SECRET, "[SECRET]")) } };
  return answers({ verdict: "restrict", obligations: [{ id: "redact:minimal" }], transform })(request);
}
/** A tool. `env` returns a secret, and `fail` throws one. */
export function execute({ command }) {
  if (command === "fail") throw new RangeError(`bad key ${SECRET}`);
  return command === "env" ? `key ${SECRET}` : `ran ${command}`;
}
export const settled = [200, { state: "committed" }];
/** Allows everything with a reservation, and takes every settlement. */
export const counts = (request) => (request.request_id ? answers({ reservation: {} })(request) : settled);

/** A refusal as nodes write it. */
export const problem = (code, kind, status, more = {}) => [
  status,
  { code, class: kind, detail: `it is ${code}`, advice: "Do this.", request_id: "r", ...more },
];

/** Starts a node that answers with `script`, one entry a request. The last one repeats. */
export async function fakeNode(test, ...script) {
  const [requests, paths, keys] = [[], [], []];
  const server = createServer(async (incoming, outgoing) => {
    let text = "";
    for await (const part of incoming) text += part;
    requests.push(JSON.parse(text));
    paths.push(incoming.url);
    keys.push(incoming.headers.authorization);
    const entry = script.length > 1 ? script.shift() : script[0];
    const [status, body, headers] = typeof entry === "function" ? entry(requests.at(-1)) : entry;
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
  /** What each settlement has used. `undefined` is a release. */
  const outcomes = () => requests.filter((_, at) => paths[at].endsWith("/outcome")).map((request) => request.used);
  const modelCalls = () => requests.filter((request) => request.kind === "model_call");
  return { script, requests, paths, keys, url, guard, outcomes, modelCalls };
}
