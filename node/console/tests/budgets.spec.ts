// Tests the tasks of a person who is responsible for spend: budgets, forecasts, corrections, prices and the export.
import Papa from "papaparse";
import type { Schemas } from "../src/api/client";
import type { Cluster } from "./support/cluster";
import { button, card, enter, link, logIn, press, save, tile } from "./support/person";
import { DESKTOP, expect, test } from "./support/test";

test.use({ viewport: DESKTOP });

/** Creates a tenant, and returns a function that makes and settles a call of one million input tokens. */
async function caller(cluster: Cluster, tenant: string) {
  await cluster.tenant(tenant);
  await cluster.admin("limit", "price", "set", "house-model", "--input", "4", "--output", "8");
  const key = await cluster.key("meter", "gateway", tenant);
  return async (agent_id: string, { name = "house-model", user = "", estimated = false } = {}) => {
    const used = { "tokens.input": 1_000_000, "tokens.output": 0 };
    const cost = { "tokens.input": { reserve: 1_000_000, ttl_s: 60 }, "tokens.output": { reserve: 1, ttl_s: 60 } };
    const request = { agent_id, kind: "model_call", name, args: {}, cost, context: user ? { user } : {} };
    const { decision_id } = await cluster.call<Schemas["Decision"]>("/v1/decisions", request, key);
    await cluster.call(`/v1/decisions/${decision_id}/outcome`, { used, estimated }, key);
  };
}

test("a tenant's admin sets an agent's budget, edits it and corrects a charge", async ({ cluster, page }) => {
  const call = await caller(cluster, "daily");
  await cluster.admin("limit", "set", "daily", "ceiling", "--rate", "900", "--period", "1m");
  await call("editor");
  await logIn(page, `${cluster.url()}/agents/show?agent=editor`, await cluster.key("tom", "tenant-admin", "daily"));
  const dialog = page.getByRole("dialog");
  const row = (name: string) => card(page, "Limits").getByRole("row").filter({ hasText: name });
  await expect(row("ceiling")).toContainText("Set by a cluster admin");
  await expect(row("ceiling").getByRole("button")).toHaveCount(0);

  await press(button(page, "Set budget"));
  await enter(dialog.getByLabel("Amount"), "9");
  await dialog.getByLabel("Hard cap").check();
  await press(button(dialog, "Save"));
  await expect(row("editor-budget")).toContainText("$9.00 per month for each agent, only editor");

  await test.step("a second budget cannot replace the first", async () => {
    await press(button(page, "Set budget"));
    await expect(dialog.getByLabel("Name")).toHaveValue("editor-budget-2");
    await enter(dialog.getByLabel("Name"), "editor-budget");
    await enter(dialog.getByLabel("Amount"), "1");
    await press(button(dialog, "Save"));
    await expect(dialog.getByRole("link", { name: "About this error" })).toHaveAttribute("href", /limit-exists/);
    await press(button(dialog, "Cancel"));
  });

  await test.step("an edit keeps the hard cap, and asks before it resets the usage", async () => {
    await press(button(row("editor-budget"), "Edit"));
    await dialog.getByLabel("Scope").selectOption("tenant");
    await press(button(dialog, "Save"));
    await press(button(dialog, "Save and reset usage"));
    await expect(row("editor-budget")).toContainText("$9.00 per month, only editor");
    await expect(row("editor-budget")).toContainText("hard cap");
    await press(button(row("editor-budget"), "Edit"));
    await dialog.getByLabel("Hard cap").uncheck();
    await press(button(dialog, "Save"));
    await expect(row("editor-budget")).not.toContainText("hard cap");
  });

  await call("editor", { estimated: true });
  await page.goto(`${cluster.url()}/spend`);
  await expect(tile(page, "Spent")).toHaveText("$8.00");
  await expect(tile(page, "Estimated charges")).toHaveText("$4.00");
  await expect(tile(page, "Forecast for the month")).toHaveText(/^\$/);
  await expect(row("editor-budget")).toContainText(/runs out in about|last until it resets/);

  await test.step("an estimated amount links to its charges", async () => {
    await link(card(page, "Spend by model"), "$4.00 estimated").click();
    await expect(card(page, /^Results/).locator("tbody tr")).toHaveText([/\$4\.0000 .*\(estimated\)/]);
    await page.goBack();
  });

  await press(button(page, "Correct a charge"));
  await enter(dialog.getByLabel("Amount in USD"), "1.25");
  await enter(dialog.getByLabel("Agent"), "editor");
  await enter(dialog.getByLabel("Reason"), "refund");
  await press(button(dialog, "Record correction"));
  await expect(dialog).toContainText("Budget editor-budget was adjusted.");
  await press(button(dialog, "Done"));
  await expect(tile(page, "Spent")).toHaveText("$6.75");

  const csv = await save(button(page, "Export CSV"));
  const rows = Papa.parse<{ usd: string }>(csv, { header: true, skipEmptyLines: true }).data;
  expect(rows.reduce((sum, { usd }) => sum + Number(usd), 0)).toBe(6.75);

  await page.getByLabel("Time zone").selectOption("Asia/Tokyo");
  await page.getByLabel("Period").selectOption("12m");
  await expect(link(card(page, "Spend per month"), /\$6\.75 spent/)).toHaveAttribute(
    "href",
    /from=[^&]*T15%3A00.*&to=/,
  );
  await page.getByLabel("Period").selectOption("last-month");
  await expect(card(page, "Spend per day")).toContainText(/From 1 \w+ \d+, 00:00 to 1 .*Asia\/Tokyo/);
  await expect(tile(page, "Spent")).toHaveText("–");

  await press(button(page, "Correct a charge"));
  await dialog.getByLabel("Correction").selectOption("charge");
  await dialog.getByLabel("Amount in USD").fill("2");
  await dialog.getByLabel("Agent").fill("editor");
  const tokyo = new Date(Date.now() + 9 * 3_600_000);
  const lastMonth = new Date(Date.UTC(tokyo.getUTCFullYear(), tokyo.getUTCMonth() - 1, 15));
  await dialog.getByLabel("Effective date").fill(lastMonth.toISOString().slice(0, 10));
  await dialog.getByLabel("Reason").fill("late invoice");
  await press(button(dialog, "Record correction"));
  await press(button(dialog, "Done"));
  await expect(tile(page, "Spent")).toHaveText("$2.00");
});

test("an admin finds a user's budget and prices an unknown model", async ({ cluster, page }) => {
  const call = await caller(cluster, "school");
  await call("tutor", { name: "homemade-7b" });
  await cluster.admin(..."limit set school pupils --budget 8.1 --window 1d --unit usd --key user".split(" "));
  for (const user of ["", "", "ines"]) await call("tutor", { user });
  // The remaining ten cents cannot pay for another call.
  await expect(call("tutor")).rejects.toThrow();
  await logIn(page, `${cluster.url()}/?tenant=school`, cluster.token);
  await expect(page.getByText("1 budget exhausted:")).toBeVisible();
  await link(page, "View limits").click();
  const limits = card(page, "Limits");
  await expect(limits).toContainText(/school \/ no user.*98%.*exhausted/);
  await enter(limits.getByLabel("End user"), "ines");
  await press(button(limits, "Find user"));
  await expect(limits).not.toContainText("no user");
  await expect(limits).toContainText("$4.00 spent");

  await link(limits, /user ines/).click();
  await expect(card(page, /^User ines/)).toContainText("$4.00");
  await expect(card(page, /^Results/).locator("tbody tr")).toHaveText([/ines.*house-model.*\$4\.0000/]);
  await page.goBack();

  await press(link(page, "Set price"));
  await expect(page.getByText("homemade-7b has no price.")).toBeVisible();
  await press(button(page, "Add price"));
  const dialog = page.getByRole("dialog");
  for (const label of ["Input", "Output"]) await enter(dialog.getByLabel(label, { exact: true }), "0.5");
  await press(button(dialog, "Save"));
  await expect(page.getByText("homemade-7b is priced by an override")).toBeVisible();
  await enter(page.getByLabel("Look up a model"), "gpt-4.1");
  await expect(page.getByText("gpt-4.1 has a built-in price")).toBeVisible();
});
