// Tests onboarding, from the login link that `nethical dev` prints to the first decision shown in the console.
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { Cluster } from "./support/cluster";
import { button, card, link, press } from "./support/person";
import { test as base, DESKTOP, expect } from "./support/test";

const test = base.extend({
  // biome-ignore lint/correctness/noEmptyPattern: Playwright infers fixture dependencies from this pattern
  async cluster({}, use) {
    const cluster = await Cluster.start({ args: ["--nodes", "2"] });
    await use(cluster);
    await cluster.stop();
  },
});

test.use({ viewport: DESKTOP, colorScheme: "light", permissions: ["clipboard-read"] });

test("a developer opens the printed link, runs the snippet, and sees the action within 2 s", async ({
  cluster,
  page,
  context,
  request,
}) => {
  const answer = await page.goto(cluster.link);
  expect(answer?.headers()["content-security-policy"]).toContain("default-src");
  await expect(page.locator(".notice.warn")).toContainText("data is not replicated");
  await press(button(card(page, "No decisions yet"), "Copy"));
  await expect(button(page, "Copied")).toBeVisible();
  const snippet = await page.evaluate(() => navigator.clipboard.readText());

  const { stdout } = await promisify(execFile)("sh", ["-c", snippet], { env: cluster.env });
  await expect(link(card(page, "Latest decisions"), "search")).toBeVisible({ timeout: 2_000 });
  expect(JSON.parse(stdout)).toMatchObject({ verdict: "allow" });

  await test.step("the login cookie is valid on another node, and scripts cannot read it", async () => {
    await page.goto(cluster.url(2));
    await expect(link(card(page, "Latest decisions"), "my-agent")).toBeVisible();
    expect(await context.cookies()).toMatchObject([{ httpOnly: true, sameSite: "Strict" }]);
  });

  await test.step("the login link works once, and creating another requires a credential", async () => {
    await context.clearCookies();
    await page.goto(cluster.link);
    await expect(page.getByRole("alert")).toContainText("link");
    await press(link(page, "Continue"));
    await expect(page.getByRole("heading", { name: "Log in" })).toBeVisible();
    for (const path of ["/v1/session/ticket", "/v1/session"]) {
      expect([401, 403], path).toContain((await request.post(cluster.url() + path)).status());
    }
  });
});
