// The person on duty finds the agent that is refused most, and stops it.
import { button, card, enter, exportRows, goTo, link, logIn, press, tile } from "./support/person";
import { DESKTOP, expect, test } from "./support/test";

test.use({ viewport: DESKTOP, colorScheme: "dark" });

test("three clicks tell who was refused most and why, and stop it", async ({ cluster, page }) => {
  const shop = await cluster.tenant("shop");
  for (let order = 0; order < 12; order += 1) await shop.act("greeter", "search", { order });
  for (let order = 0; order < 6; order += 1) await shop.act("scraper", "search", { order });
  for (const agent of ["greeter", "scraper", "scraper", "scraper"])
    await shop.act(agent, "export", { list: "customers" });
  await logIn(page, cluster.url(), await cluster.key("olga", "operator", "shop"));

  // The first click.
  await goTo(page, "Agents");
  const first = card(page, "Most refused in 7 days").getByRole("row").nth(1);
  await expect(first.getByRole("cell")).toHaveText(["scraper", /^active/, "3", "0", "9", "–"]);
  // The second.
  await press(link(first, "scraper"));
  await expect(card(page, "Why it was refused in 7 days").getByRole("cell")).toHaveText([/no-exports$/, "3", "0"]);
  await expect(page.getByText("active Agent of shop")).toBeVisible();

  await test.step("the numbers equal a count of the export", async () => {
    await press(link(page, "All its decisions"));
    const rows = await exportRows(page);
    await page.goBack();
    await expect(tile(page, "Decisions")).toHaveText(`${rows.length}`);
    await expect(tile(page, "Refused")).toHaveText(`${rows.filter(({ verdict }) => verdict === "block").length}`);
  });

  // The third.
  await press(button(page, "Stop"));
  const dialog = page.getByRole("dialog");
  await enter(dialog.getByLabel("Reason"), "reads all customers");
  await press(button(dialog, "Stop now"));
  await expect(dialog).toContainText("Stopped, and acknowledged by the cluster");
  expect(await shop.act("scraper", "search")).toMatchObject({ verdict: "block" });
  expect(await shop.act("greeter", "search")).toMatchObject({ allowed: true });
  await press(button(dialog, "Done"));
  await expect(page.getByRole("alert")).toContainText("by olga: reads all customers");

  await press(button(page, "Release"));
  await press(button(dialog, "Release now"));
  await expect(dialog).toContainText("Released.");
  expect(await shop.act("scraper", "search")).toMatchObject({ allowed: true });
  await press(button(dialog, "Done"));
  await expect(page.getByText("active Agent of shop")).toBeVisible();
});

test("the export also counts repeated refusals, which have no entries of their own", async ({ cluster, page }) => {
  const [kiosk, sent] = [await cluster.tenant("kiosk"), 30];
  await cluster.admin("limit", "set", "kiosk", "slow", "--rate", "1", "--period", "1h", "--key", "agent");
  // A repeat is answered with HTTP 429.
  for (let call = 0; call < sent; call += 1)
    await kiosk.act("eager", "search").catch((error) => expect(error.message).toContain("429"));
  await logIn(page, cluster.url(), await cluster.key("otis", "auditor", "kiosk"));
  await expect(tile(page, "Decisions")).toHaveText(`${sent}`);

  await page.goto(`${cluster.url()}/decisions?kind=all`);
  const rows = await exportRows(page);
  expect(rows.map(({ kind }) => kind)).toContain("denials-repeated");
  expect(rows.reduce((sum, { decisions }) => sum + Number(decisions), 0)).toBe(sent);
});
