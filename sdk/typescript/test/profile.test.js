/** Tests that the client takes its default connection from the profile, and keeps the profile's key to itself. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:https";
import { tmpdir } from "node:os";
import { after, test } from "node:test";
import { Nethical } from "../dist/index.js";
import { connection } from "../dist/profile.js";
import { allows, decision, fakeNode } from "./fake.js";

const config = mkdtempSync(`${tmpdir()}/profile-`);
process.env.XDG_CONFIG_HOME = config;
mkdirSync(`${config}/nethical`);
after(() => rmSync(config, { recursive: true }));

function save(url, more = {}) {
  const profile = { endpoints: [url], tenant: "coding", key: "nth_saved", ...more };
  writeFileSync(`${config}/nethical/profile.json`, JSON.stringify(profile));
}

test("the saved key is sent only to the saved endpoints", async (t) => {
  const own = await fakeNode(t, allows);
  const other = await fakeNode(t, allows);
  save(own.url);

  await new Nethical().forAgent("a").authorize("look");
  await new Nethical({ endpoints: [other.url, own.url], tenant: "coding", agent: "a" }).authorize("look");

  assert.deepEqual(own.keys, ["Bearer nth_saved"]);
  assert.equal(own.requests[0].tenant, "coding");
  assert.deepEqual(other.keys, [undefined]);
});

test("settings take precedence, and a saved key does not serve another tenant", () => {
  save("http://n1:1");
  assert.equal(connection({ key: "nth_given" }).key, "nth_given");
  assert.deepEqual(connection({ tenant: "shop" }).endpoints, ["http://127.0.0.1:8001"]);
  save("http://n1:1", { token_variable: "OWN_KEY" });
  assert.throws(() => connection({}), /OWN_KEY/);
  save("http://n1:1", { endpoints: 7 });
  assert.throws(() => connection({}), /corrupt/);
});

test("empty variables count as missing", (t) => {
  save("http://n1:1");
  t.after(() => ["ENDPOINT", "TENANT"].forEach((name) => delete process.env[`NETHICAL_${name}`]));
  process.env.NETHICAL_TENANT = "";
  for (const empty of ["", " , "]) {
    process.env.NETHICAL_ENDPOINT = empty;
    assert.deepEqual(connection({}), { endpoints: ["http://n1:1"], key: "nth_saved", tenant: "coding", ca: undefined });
  }
});

test("a stopped local node is started", () => {
  const binary = `${config}/binary`;
  writeFileSync(binary, '#!/bin/sh\necho "$@" >"$0.arguments"', { mode: 0o755 });
  save("http://127.0.0.1:1", { node_uid: process.geteuid(), on_demand: { binary } });
  connection({});
  assert.equal(readFileSync(`${binary}.arguments`, "utf8"), "status --endpoint http://127.0.0.1:1\n");
});

test("the saved CA is trusted", async (t) => {
  const options = "req -x509 -newkey rsa:2048 -nodes -subj /CN=node -addext subjectAltName=IP:127.0.0.1";
  execFileSync("openssl", `${options} -keyout key -out cert`.split(" "), { cwd: config, stdio: "ignore" });
  const [key, cert] = ["key", "cert"].map((file) => readFileSync(`${config}/${file}`, "utf8"));
  const server = createServer({ key, cert }, async (incoming, outgoing) => {
    let text = "";
    for await (const part of incoming) text += part;
    outgoing.end(JSON.stringify(decision(JSON.parse(text))));
  });
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  t.after(() => server.close().closeAllConnections());
  const url = `https://127.0.0.1:${server.address().port}`;

  save(url, { ca: cert });
  await new Nethical({ agent: "a" }).authorize("look");
  save(url);
  await assert.rejects(new Nethical({ agent: "a" }).authorize("look"), /untrusted certificate/);
});
