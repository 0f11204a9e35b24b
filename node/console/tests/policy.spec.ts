// Tests the policy editor and observe mode.
import { button, card, enter, goTo, link, logIn, press } from "./support/person";
import { DESKTOP, expect, test } from "./support/test";

const FORBID = '@id("no-coupons") forbid (principal, action, resource == Tool::"coupon");';

test.use({ viewport: DESKTOP, colorScheme: "dark" });

test("a policy without a permit shows a warning, and its fix is replayed, activated and rolled back", async ({
  cluster,
  page,
}) => {
  const store = await cluster.tenant("store");
  const verdictOf = async (tool: string) => (await store.act("seller", tool)).verdict;
  for (let order = 0; order < 10; order += 1) await store.act("seller", "search", { order });
  expect(await verdictOf("coupon")).toBe("allow");
  const { text: activeText } = await cluster.call<{ text: string }>("/v1/policy");
  await logIn(page, cluster.url(), await cluster.key("carla", "cluster-admin"));
  await goTo(page, "Policy");

  const rules = card(page, "Active rules");
  await expect(rules.getByRole("row").filter({ hasText: "permit-observations" })).toContainText("allow");

  const [draft, editor, dialog] = [
    card(page, "Draft"),
    page.getByRole("textbox", { name: "Policy text" }),
    page.getByRole("dialog"),
  ];
  const warning = draft.getByRole("status").filter({ hasText: /blocks (every|all)/i });
  await press(button(rules, "Edit rules"));
  await expect(editor).toBeFocused();
  await enter(editor, `//@ base = "none"\n${FORBID}`);
  await expect(warning).toBeVisible();

  await enter(editor, `${FORBID}\n${activeText}`);
  await expect(draft.getByText("valid", { exact: true })).toBeVisible();
  await expect(warning).toBeHidden();

  await press(button(page, "Replay last 7 days"));
  const impact = card(page, "Impact of the draft");
  await expect(impact).toContainText(/1 of \d+ decisions would change\./);
  await expect(impact.getByRole("cell")).toHaveText(["allow → block", "1", "no-coupons", "coupon by seller"]);
  await expect(link(impact, "coupon by seller")).toBeVisible();
  expect(await verdictOf("coupon"), "a replay changes nothing").toBe("allow");

  await press(button(draft, "Activate"));
  await press(button(dialog, "Activate now"));
  await expect(dialog).toContainText("The version is now active for all agents.");
  await press(button(dialog, "Done"));
  expect([await verdictOf("coupon"), await verdictOf("search")]).toEqual(["block", "allow"]);

  const version = card(page, "Policy versions").getByRole("row").filter({ hasText: "carla" });
  await expect(version).toContainText("active");
  await expect(version.locator("time")).toBeVisible();

  await press(button(rules, "Roll back"));
  await press(button(dialog, "Roll back now"));
  await expect(dialog).toContainText("Rolled back.");
  await press(button(dialog, "Done"));
  await expect(version).toContainText("previous");
  expect(await verdictOf("coupon")).toBe("allow");
});

test("observe mode shows what each rule would have stopped, until an admin enforces it", async ({ cluster, page }) => {
  const { act } = await cluster.tenant("pilot");
  await cluster.admin("tenant", "put", "pilot", "--mode", "observe");
  for (const tool of ["search", "export", "wire"]) await act("trainee", tool);
  await logIn(page, `${cluster.url()}/?tenant=pilot`, cluster.token);
  const banner = page.getByText("Observe mode is on for pilot.");
  await expect(banner).toBeVisible();

  const rule = card(page, /^Would have been stopped/)
    .getByRole("row")
    .filter({ hasText: "no-exports" });
  await expect(rule.getByRole("cell")).toHaveText(["no-exports", "1", "0", "0"]);
  await link(rule, "1").click();
  await expect(card(page, /^Results/).locator("tbody tr")).toHaveText([/allow would block.*export/]);
  await link(page, "export").click();
  await expect(card(page, "Not enforced")).toContainText("lists of customers stay here");

  await page.goto(`${cluster.url()}/settings/tenants`);
  await expect(banner).toBeVisible();
  await button(page.getByRole("row").filter({ hasText: "pilot" }), "Edit").click();
  await page.getByLabel("Mode").selectOption("enforce");
  await press(button(page, "Save"));
  await expect(banner).toBeHidden();
  expect(await act("trainee", "export")).toMatchObject({ verdict: "block" });
});
