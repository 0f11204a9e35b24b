// Tests the console of a laptop node: its login, and finding out what a coding agent has done.
import { execFileSync, execSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { BINARY } from "./support/cluster";
import { button, card, enter, goTo, link, press, tile } from "./support/person";
import { test as base, DESKTOP, expect } from "./support/test";

/** A user installation for Claude Code in a temporary home directory. */
class Laptop {
  readonly home = mkdtempSync(join(tmpdir(), "nethical-laptop-"));
  private readonly env = { PATH: process.env.PATH, HOME: this.home };

  constructor() {
    this.run(["hook", "install", "claude-code"]);
  }

  /** Runs a command, with `more` added to its environment. */
  run(args: string[], more: object = {}): string {
    return execFileSync(BINARY, args, { env: { ...this.env, ...more }, encoding: "utf8", stdio: "pipe" });
  }

  get token(): string {
    return readFileSync(join(this.home, ".local/share/nethical/laptop/admin-token"), "utf8").trim();
  }

  /** Runs `nethical console`, and returns the argument that it gives to the browser. */
  async browserArgument(): Promise<string> {
    const browser = join(this.home, "browser");
    const output = join(this.home, randomUUID());
    writeFileSync(browser, `#!/bin/sh\necho "$@" >${output}`, { mode: 0o700 });
    writeFileSync(output, "");
    this.run(["console"], { BROWSER: browser, NETHICAL_TOKEN: this.token });
    await expect.poll(() => readFileSync(output, "utf8")).toContain("\n");
    return readFileSync(output, "utf8").trim();
  }

  /** Starts a session in a new project, and returns a function that reports one shell command. */
  session(project: string) {
    const cwd = join(this.home, project);
    mkdirSync(cwd);
    const transcript_path = join(this.home, `${project}.jsonl`);
    writeFileSync(transcript_path, "");
    const common = { session_id: randomUUID(), cwd, transcript_path, permission_mode: "default" };
    const { hooks } = JSON.parse(readFileSync(join(this.home, ".claude/settings.json"), "utf8"));
    const send = (event: object) =>
      execSync(hooks.PreToolUse[0].hooks[0].command, { env: this.env, input: JSON.stringify({ ...common, ...event }) });
    send({ hook_event_name: "UserPromptSubmit", prompt: "Tidy up." });

    return (command: string, { hasRun = true } = {}) => {
      const message = {
        id: randomUUID(),
        model: "claude-sonnet-4-5",
        usage: { input_tokens: 1_000, output_tokens: 100 },
      };
      const line = { type: "assistant", timestamp: new Date().toISOString(), sessionId: common.session_id, message };
      writeFileSync(transcript_path, `${JSON.stringify(line)}\n`, { flag: "a" });
      const call = { tool_name: "Bash", tool_input: { command }, tool_use_id: `toolu_${randomUUID()}` };
      send({ hook_event_name: "PreToolUse", ...call });
      if (hasRun) send({ hook_event_name: "PostToolUse", ...call, tool_response: { stdout: "", stderr: "" } });
      else send({ hook_event_name: "UserPromptSubmit", prompt: "No." });
    };
  }

  /** Stops the node. `hook uninstall` would refuse if a coding agent runs these tests. */
  stop() {
    process.kill(Number(readFileSync(join(this.home, ".local/share/nethical/laptop/pid"), "utf8")), "SIGKILL");
  }
}

const test = base.extend<{ laptop: Laptop }>({
  // biome-ignore lint/correctness/noEmptyPattern: Playwright infers fixture dependencies from this pattern
  async laptop({}, use) {
    const laptop = new Laptop();
    await use(laptop);
    laptop.stop();
    rmSync(laptop.home, { recursive: true, force: true, maxRetries: 3 });
  },
});

test.use({ viewport: DESKTOP, colorScheme: "light" });

test("a developer finds the work in one project, and whether a deletion ran", async ({ laptop, page }, testInfo) => {
  const [shop, blog] = [laptop.session("shop"), laptop.session("blog")];
  shop("cargo test");
  shop("rm notes.txt");
  blog("make pages");
  blog("git push --force origin drafts", { hasRun: false });

  await page.goto(await laptop.browserArgument());
  await expect(page.locator(".notice.good")).toContainText("All agents are being governed");
  await expect(page.locator(".notice.warn")).toHaveCount(0);
  await expect(card(page, "Latest decisions")).toContainText("make pages");

  await test.step("each call is one row with its outcome", async () => {
    await goTo(page, "Decisions");
    const row = (text: string) => page.getByRole("row").filter({ hasText: text });
    await expect(row("cargo test")).toContainText("ran");
    await expect(row("git push")).toContainText("declined");
    await expect(row("Usage reported")).toHaveCount(0);
    await page.screenshot({ path: testInfo.outputPath("decisions.png"), fullPage: true });
  });

  await test.step("a search keeps the user's answer", async () => {
    await enter(page.getByLabel("Search", { exact: true }).and(page.locator("input")), "drafts");
    await press(button(page, "Search"));
    await expect(card(page, "Results, newest first").locator("tbody tr")).toHaveText([/declined.*git push/]);
  });

  await test.step("a search shows who deleted a file", async () => {
    await enter(page.getByLabel("Search", { exact: true }).and(page.locator("input")), "notes.txt");
    await press(button(page, "Search"));
    const rows = card(page, "Results, newest first").locator("tbody tr");
    await expect(rows).toHaveText([/claude-code.*shop, .*ran.*notes\.txt/]);
  });

  await test.step("the project's session lists its calls and its cost", async () => {
    await press(link(page, /^shop, /));
    await expect(page.getByRole("heading", { level: 1 })).toContainText("Session shop, ");
    await expect(card(page, "Conversation")).toContainText("cargo test");
    await expect(card(page, "Conversation")).not.toContainText("make pages");
    await expect(tile(page, "Cost")).toContainText("$0.009");
    await page.screenshot({ path: testInfo.outputPath("session.png"), fullPage: true });
  });
});

test("the console's port accepts nothing that another local user could obtain", async ({ laptop, page, request }) => {
  const argument = await laptop.browserArgument();
  expect(argument).toMatch(/^file:[^#?]*$/);
  await page.goto(argument);
  await expect(page.locator(".notice.good")).toBeVisible();
  const { origin } = new URL(page.url());
  const session = { "nethical-session": String(await page.evaluate(() => localStorage.getItem("nethical.session"))) };
  const tenantsStatus = async (url: string, headers: Record<string, string>) =>
    (await request.get(`${url}/v1/tenants`, { headers })).status();
  expect(await tenantsStatus(origin, session)).toBe(200);
  expect(await tenantsStatus(origin, { authorization: `Bearer ${laptop.token}` })).toBe(403);

  await test.step("a server on another port receives no cookie", async () => {
    const other = createServer((incoming, response) => response.end(`cookie: ${incoming.headers.cookie}`));
    await once(other.listen(0, "127.0.0.1"), "listening");
    await page.goto(`http://127.0.0.1:${(other.address() as AddressInfo).port}/`);
    await expect(page.locator("body")).toHaveText("cookie: undefined");
    other.close();
  });

  await test.step("a session that was sent to the port of a stopped node is worthless", async () => {
    laptop.stop();
    const restarted = new URL(laptop.run(["console", "--print"], { NETHICAL_TOKEN: laptop.token })).origin;
    expect(await tenantsStatus(restarted, session)).toBe(401);
    await page.goto(restarted);
    await expect(page.locator(".card")).toContainText("Run nethical console");
    await expect(page.getByLabel("API key")).toHaveCount(0);
  });
});
