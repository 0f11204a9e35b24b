// Runs three real nodes with `nethical dev`, on free ports and in a temporary directory.
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import type { Schemas } from "../../src/api/client";

export const REPOSITORY = resolve(import.meta.dirname, "../../../..");
export const BINARY = resolve(process.env.NETHICAL_BIN ?? join(REPOSITORY, "target/debug/nethical"));
export const NODES = [1, 2, 3];

type Role = "gateway" | "auditor" | "approver" | "operator" | "tenant-admin" | "cluster-admin";

export class Cluster {
  /** The login link that `nethical dev` printed. */
  link = "";
  token = "";
  isWhole = true;
  private readonly home = mkdtempSync(join(tmpdir(), "nethical-console-"));
  /** A minimal environment, so that the developer's own settings and credentials do not affect the commands. */
  readonly env = { PATH: process.env.PATH, HOME: this.home };
  private readonly dev: ChildProcess;
  private readonly ended: Promise<unknown>;
  private printed = "";

  private constructor(
    private readonly base: number,
    args: string[],
    private readonly adminToken?: string,
  ) {
    const ports = ["--http-base", `${base}`, "--quic-base", `${base + 10}`, "--ready-timeout", "2m"];
    const settings = adminToken ? ["--set", `listener.admin_token=${adminToken}`] : [];
    this.dev = spawn(BINARY, ["dev", ...ports, ...settings, ...args], { cwd: this.home, env: this.env });
    this.ended = once(this.dev, "exit");
    process.once("exit", () => this.dev.kill());
  }

  /** Starts a cluster. If `adminToken` is set, every request requires a credential, as in production. */
  static async start({ args = [], adminToken }: { args?: string[]; adminToken?: string } = {}): Promise<Cluster> {
    if (!existsSync(BINARY)) throw new Error(`${BINARY} is missing: run \`cargo build\`, or set NETHICAL_BIN`);
    const cluster = new Cluster(await freeBase(), args, adminToken);
    await cluster.ready().catch(async (error) => {
      await cluster.stop();
      throw error;
    });
    return cluster;
  }

  private async ready() {
    this.link = await new Promise((resolve, reject) => {
      const read = (chunk: Buffer) => {
        this.printed += chunk;
        const link = /^Console: (\S+)\n/m.exec(this.printed)?.[1];
        if (link) resolve(link);
      };
      for (const output of [this.dev.stdout, this.dev.stderr]) output?.on("data", read);
      this.ended.then(() => reject(new Error(`nethical dev exited:\n${this.printed}`)), reject);
    });
    const page = await (await fetch(this.url(), { headers: { accept: "text/html" } })).text();
    if (!page.includes('id="root"')) throw new Error(`${BINARY} does not serve the console: ${page}`);
    this.token = this.adminToken ?? readFileSync(join(this.home, "nethical-data/admin-token"), "utf8").trim();
  }

  async stop() {
    this.dev.kill("SIGINT");
    await this.ended;
    rmSync(this.home, { recursive: true, force: true });
  }

  url(node = 1): string {
    return `http://127.0.0.1:${this.base + node}`;
  }

  /** Kills a node with SIGKILL to simulate a crash. */
  kill(node: number) {
    const pid = new RegExp(`${this.url(node)} +\\S+ +(\\d+)`).exec(this.printed)?.[1];
    if (!pid) throw new Error(`node ${node} is not in this table:\n${this.printed}`);
    this.isWhole = false;
    process.kill(Number(pid), "SIGKILL");
  }

  /** Runs a `nethical` command against the first node. */
  run(args: string[], key = this.token): Promise<{ code: unknown; stdout: string; stderr: string }> {
    const env = { ...this.env, NETHICAL_ENDPOINT: this.url(), NETHICAL_TOKEN: key };
    return new Promise((resolve) =>
      execFile(BINARY, args, { env }, (error, stdout, stderr) =>
        resolve({ code: error ? error.code : 0, stdout, stderr }),
      ),
    );
  }

  /** Runs a `nethical` command with the admin token and returns its output. Throws if the command fails. */
  async admin(...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await this.run(args);
    if (code !== 0) throw new Error(`nethical ${args.join(" ")} exited with ${code}:\n${stdout}${stderr}`);
    return stdout.trim();
  }

  /** Creates an API key. If `tenant` is omitted, the key is valid for all tenants. */
  async key(name: string, role: Role, tenant?: string): Promise<string> {
    return JSON.parse(
      await this.admin("key", "create", name, "--role", role, ...(tenant ? ["--tenant", tenant] : []), "-o", "json"),
    ).key;
  }

  /** Sends a GET request, or a POST request if `body` is given. Throws if the response has an error status. */
  async call<T>(path: string, body?: object, key = this.token): Promise<T> {
    const headers = { authorization: `Bearer ${key}`, "content-type": "application/json" };
    const response = await fetch(this.url() + path, {
      method: body ? "POST" : "GET",
      headers,
      body: JSON.stringify(body),
    });
    if (!response.ok) throw new Error(`${path} returned ${response.status}: ${await response.text()}`);
    return (await response.json()) as T;
  }

  /**
   * Creates a tenant and a gateway API key for it. The tenant's policy escalates `wire`, blocks `export`, and also has
   * the given `rules`.
   */
  async tenant(tenant: string, rules = "") {
    const bundle = join(this.home, "rules.cedar");
    writeFileSync(bundle, RULES + rules);
    await this.admin("tenant", "put", tenant, ...(this.adminToken ? ["--home", "us-east-1"] : []));
    await this.admin("policy", "put", bundle, "--tenant", tenant, "--activate");
    const key = await this.key("gateway", "gateway", tenant);
    return {
      /** Reads an approval as the application that requested it. */
      approval: (id: string) => this.call<Schemas["ApprovalView"]>(`/v1/approvals/${id}`, undefined, key),
      /** Requests a decision for a tool call. `more` contains additional request fields. */
      act: (agent_id: string, name: string, args: object = {}, more: object = {}) =>
        this.call<Schemas["Decision"]>("/v1/decisions", { agent_id, kind: "tool_call", name, args, ...more }, key),
    };
  }
}

/** Rules that store the content of users' messages and tools' results. */
export const KEEP_CONTENT = `
@id("keep-content") @verdict("restrict") @obligation("log-full")
permit (principal, action == Action::"observation", resource);

@id("the-rest") permit (principal, action, resource);
`;

const RULES = `
@id("wires-need-a-person") @verdict("escalate") @reason("a person confirms every wire")
forbid (principal, action, resource == Tool::"wire");

@id("no-exports") @reason("lists of customers stay here")
forbid (principal, action, resource == Tool::"export");
`;

/** Finds a block of free ports below the ranges used by the Rust tests and by outgoing connections. */
async function freeBase(): Promise<number> {
  for (let attempt = 0; attempt < 100; attempt += 1) {
    const base = 12_000 + 130 * randomInt(60);
    const ports = NODES.flatMap((node) => [base + node, base + 10 + node, base + 110 + node]);
    if ((await Promise.all(ports.map(isFree))).every(Boolean)) return base;
  }
  throw new Error("no block of free ports was found");
}

async function isFree(port: number): Promise<boolean> {
  const sockets = [createServer().listen(port, "127.0.0.1"), createSocket("udp4").bind(port, "127.0.0.1")];
  const results = await Promise.allSettled(sockets.map((socket) => once(socket, "listening")));
  await Promise.all(sockets.map((socket) => new Promise((closed) => socket.close(() => closed(null)))));
  return results.every(({ status }) => status === "fulfilled");
}
