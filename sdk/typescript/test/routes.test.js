/** Tests routing: residency redirects, leader hints, and the return to the preferred node after a cooldown. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Nethical, Refused } from "../dist/index.js";
import { Routes } from "../dist/routes.js";
import { allows, decision, fakeNode, problem, settled } from "./fake.js";

const redirect = (endpoints, isWholeTenant = false) =>
  problem("residency-redirect", "redirect", 421, { endpoints, whole_tenant: isWholeTenant });

test("a redirect is followed, and cached for its agent or its tenant", async (t) => {
  for (const isWholeTenant of [false, true]) {
    const inside = await fakeNode(t, allows, settled, problem("no-quorum", "retry", 503), allows);
    const outside = await fakeNode(t, redirect(["quic://x:1", inside.url], isWholeTenant));
    const guard = outside.guard();
    await guard.settle(await guard.authorize("look"));
    await guard.authorize("look");
    await guard.forAgent("another").authorize("look");
    assert.deepEqual(outside.requests[0], inside.requests[0]);
    assert.equal(new Set(outside.requests.map((request) => request.request_id)).size, isWholeTenant ? 1 : 2);
  }
});

test("a redirect loop terminates", async (t) => {
  const one = await fakeNode(t, () => redirect([other.url]));
  const other = await fakeNode(t, redirect([one.url]));
  await assert.rejects(one.guard().authorize("look"), Refused);
  // `fetch` itself may retry a request once after HTTP 421.
  assert.ok([5, 10].includes(one.requests.length + other.requests.length));
});

test("a redirect never downgrades from TLS, and an unreachable cached route is refreshed", () => {
  const routes = new Routes(["https://a:1"], "nth_k", 1_000);
  assert.equal(routes.follow(routes.begin({}), { endpoints: ["http://b:1"] }), undefined);
  routes.follow(routes.begin({}), { endpoints: ["http://b:1", "https://c:1"] });
  assert.equal(routes.begin({}).node.url, "https://c:1");
  assert.equal(routes.failed(routes.begin({}), "absent", "", 0).node.url, "https://a:1");
});

test("requests go to the leader if it is a configured endpoint", async (t) => {
  const leader = await fakeNode(t, allows);
  const hint = { "nethical-leader": `4=${new URL(leader.url).host}` };
  const near = await fakeNode(t, (request) => [200, decision(request), hint]);
  const guard = new Nethical({ endpoints: [near.url, leader.url], tenant: "t", agent: "a" });
  for (const agent of ["a", "a", "b"]) await guard.forAgent(agent).authorize("look");
  assert.deepEqual([near.requests.length, leader.requests.length], [2, 1]);
});

test("a single call retries the first node after its cooldown", (t) => {
  let now = 1;
  t.mock.method(performance, "now", () => now);
  const routes = new Routes(["http://a:1", "http://b:1"], undefined, 1_000);
  const next = () => routes.begin({}).node.address;
  routes.failed(routes.begin({}), "absent", "", now);
  assert.equal(next(), "b:1");
  now += 1_000;
  assert.deepEqual([next(), next()], ["a:1", "b:1"]);
});
