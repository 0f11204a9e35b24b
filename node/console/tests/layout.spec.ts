// Tests that every page, filled with very long names, passes the axe accessibility checks and fits the screen width.
import { AxeBuilder } from "@axe-core/playwright";
import type { Page } from "@playwright/test";
import type { Cluster } from "./support/cluster";
import { button, loaded, logIn, press } from "./support/person";
import { startReceiver } from "./support/servers";
import { DESKTOP, expect, PHONE, test } from "./support/test";

/** Returns a long name that contains no line break opportunities. */
const long = (start: string, length = 64) => start.padEnd(length, "w");

/** Creates data for every page, and returns the paths of the pages. */
async function fill(cluster: Cluster): Promise<string[]> {
  const [tenant, agent, session, model] = [
    long("tenant"),
    long("agent", 200),
    long("session", 120),
    long("model", 120),
  ];
  const { act } = await cluster.tenant(tenant);
  await cluster.admin("limit", "price", "set", model, "--input", "2.5", "--output", "10");
  await cluster.admin(
    "limit",
    "set",
    tenant,
    long("limit"),
    "--budget",
    "3",
    "--window",
    "1d",
    "--unit",
    "usd",
    "--key",
    "agent",
  );
  await cluster.admin(
    "channel",
    "put",
    long("channel"),
    "--tenant",
    tenant,
    "--webhook",
    (await startReceiver()).url + long("path"),
  );
  await cluster.admin(
    "auth",
    "issuer",
    "put",
    long("issuer", 32),
    "--url",
    `http://127.0.0.1:1/${long("path")}`,
    "--audience",
    long("audience"),
    "--client-id",
    "console",
    "--grant",
    `operator of ${tenant} if groups=${long("group")}`,
  );

  const args = { [long("field", 120)]: long("value", 400), to: "maria@example.org" };
  await act(agent, long("tool", 200), args, { session });
  await act(agent, model, {}, { session, kind: "model_call", cost: { "tokens.input": 1_000_000 } });
  await act(agent, "export", args, { session });
  // The second wire differs from the first, so that its approval also shows what changed.
  const scope = { session, context: { user: long("user", 120) } };
  const { decision_id: approval } = await act(agent, "wire", {}, scope);
  const { decision_id: id } = await act(agent, "wire", args, { ...scope, options: { approval } });
  await act(long("erased", 200), "search");
  await cluster.admin(
    "audit",
    "erase",
    "--tenant",
    tenant,
    "--agent",
    long("erased", 200),
    "--reason",
    long("reason", 200),
    "--wait",
    "0",
  );
  await cluster.admin("hold", "place", "--tenant", tenant, "--session", session, "--reason", long("reason", 200));

  const query = new URLSearchParams({ tenant, agent });
  const sections = [
    "",
    "approvals",
    "agents",
    "decisions",
    "spend",
    "holds",
    "policy",
    "reports",
    "cluster",
    "connect",
  ];
  const settings = ["tenants", "keys", "issuers", "channels", "prices", "erasure"];
  return [
    ...sections.map((name) => `/${name}`),
    ...settings.map((name) => `/settings/${name}`),
    `/approvals/${id}`,
    `/decisions/${id}`,
    `/agents/show?${query}`,
    `/sessions?${query}&session=${session}`,
  ];
}

/** Checks the current page at phone and desktop widths, in both the light and the dark colour scheme. */
async function check(page: Page, name: string) {
  for (const viewport of [PHONE, DESKTOP]) {
    await page.setViewportSize(viewport);
    for (const colorScheme of ["light", "dark"] as const) {
      await page.emulateMedia({ colorScheme });
      const where = `${name} at ${viewport.width} px, ${colorScheme}`;
      // Injecting axe takes longer than running it, so inject it only once per page.
      const axeSource = (await page.evaluate(() => "axe" in window)) ? ";" : undefined;
      // In the dark scheme, run only the rules about colour, because nothing else changes. Legacy mode avoids opening a
      // second page, and affects the results only for frames.
      const runOnly = colorScheme === "dark" ? ["color-contrast", "link-in-text-block"] : undefined;
      const { violations } = await new AxeBuilder({ page, axeSource })
        .options({ resultTypes: ["violations"], runOnly })
        .setLegacyMode()
        .analyze();
      expect
        .soft(
          violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`)),
          where,
        )
        .toEqual([]);
      expect
        .soft(await page.evaluate(() => document.documentElement.scrollWidth), where)
        .toBeLessThanOrEqual(viewport.width);
    }
  }
}

test("every page is accessible and fits both screen sizes in both colour schemes", async ({ cluster, page }) => {
  test.slow();
  const paths = await fill(cluster);
  await page.goto(cluster.url());
  await press(button(page, "Verify a report or proof"));
  await expect(page.getByLabel("Verifier key")).toBeVisible();
  await check(page, "the login");

  // Log in with the admin token, because no other role can see every button.
  await logIn(page, cluster.url(), cluster.token);
  for (const path of paths) {
    await page.goto(cluster.url() + path);
    await loaded(page);
    await expect.soft(page.getByRole("alert").filter({ hasNotText: "alarm" }), path).toHaveText([]);
    await check(page, path.slice(0, 24));
  }

  // The last page is a session that is on hold.
  await press(button(page, "Lift hold"));
  await expect(page.getByRole("dialog")).toBeVisible();
  await check(page, "a dialog");
});
