/** Tests that common mistakes of new users produce errors that explain how to fix them. */

import assert from "node:assert/strict";
import { createServer } from "node:net";
import { test } from "node:test";
import { Nethical, NethicalError } from "../dist/index.js";
import { allows, fakeNode, problem } from "./fake.js";

const ask = async (endpoints, options, args) =>
  new Nethical({ endpoints, tenant: "airline", agent: "booking-bot", deadlineMs: 5_000 }).authorize(
    "look",
    args,
    options,
  );

const advises = (advice) => (error) => {
  assert.ok(error instanceof NethicalError, String(error.stack));
  assert.ok(error.message.includes(advice), error.message);
  return true;
};

test("usage errors are reported before anything is sent", async (t) => {
  const node = await fakeNode(t, allows);
  await assert.rejects(ask("127.0.0.1:8001"), advises("expected a URL such as http://127.0.0.1:8001"));
  await assert.rejects(ask(`${node.url}/v1/decisions`), advises(`path: use ${node.url}`));
  await assert.rejects(async () => new Nethical({ endpoints: node.url }), advises("NETHICAL_TENANT"));
  await assert.rejects(async () => new Nethical({ tenat: "t" }), advises('setting "tenat" does not exist'));
  await assert.rejects(new Nethical({ endpoints: node.url, tenant: "t" }).authorize("look"), advises("NETHICAL_AGENT"));
  await assert.rejects(ask(node.url, { sesion: "s" }), advises("expected one of kind, agent, session"));
  await assert.rejects(ask(node.url, { kind: "toolcall" }), advises("expected one of tool_call"));
  for (const unseen of [() => 1, Symbol("x"), NaN, new WeakMap()]) {
    await assert.rejects(ask(node.url, {}, { unseen }), advises("cannot inspect"));
  }
  assert.equal(node.requests.length, 0);
});

test("wrong endpoints are reported immediately", async (t) => {
  const [node, other] = [await fakeNode(t, allows), await fakeNode(t, [404, "<html>"])];
  const closed = createServer().listen(0, "127.0.0.1");
  await new Promise((done) => closed.on("listening", done));
  const free = `http://127.0.0.1:${closed.address().port}`;
  await new Promise((done) => closed.close(done));
  await assert.rejects(ask(free), advises("start the node (`nethical dev`), or correct the port"));
  await assert.rejects(ask(node.url.replace("http", "https")), advises("use http:// instead of https://"));
  await assert.rejects(ask(other.url), advises("is not a Nethical node"));
  await assert.rejects(ask("http://nobody.invalid:1234"), advises("check its address"));
});

test("plain HTTP to a TLS port is diagnosed", async (t) => {
  const server = createServer((socket) => {
    socket.on("error", () => {});
    socket.once("data", () => socket.end(Buffer.from("15030100020246", "hex"))); // TLS alert: protocol version
  }).listen(0, "127.0.0.1");
  await new Promise((done) => server.on("listening", done));
  t.after(() => server.close());
  await assert.rejects(ask(`http://127.0.0.1:${server.address().port}`), advises("whether it requires https://"));
});

test("a response that requires TLS is diagnosed", async (t) => {
  const node = await fakeNode(t, [400, "This port speaks TLS: begin with https://.\n"]);
  await assert.rejects(ask(node.url), advises("requires TLS: use https://"));
});

test("advice from the cluster reaches the user", async (t) => {
  for (const [code, status] of [
    ["unauthenticated", 401],
    ["forbidden", 403],
    ["unknown-tenant", 404],
  ]) {
    const node = await fakeNode(t, problem(code, "refused", status));
    await assert.rejects(ask(node.url), advises("Do this"));
  }
});

test("a multi-line API key is refused without being printed", () => {
  assert.throws(() => new Nethical({ key: "nth_1\nstore it" }), /copy only the line/);
});
