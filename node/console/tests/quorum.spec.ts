// Kills two of three nodes. The remaining node must report the outage, even after it has started refusing API requests
// because it cannot reach the control group.
import { button, goTo, loaded, logIn, press, tile } from "./support/person";
import { DESKTOP, expect, test } from "./support/test";

const OUTAGE_MESSAGE = /no decisions can be made/i;
const TILES = ["Pending approvals", "Active holds", "Decisions", "Blocked", "Spent"];

test.use({ viewport: DESKTOP, colorScheme: "light" });

test("a tenant's operator sees an outage warning within 15 s of quorum loss", async ({ cluster, page }) => {
  await cluster.tenant("airline");
  const key = await cluster.key("otto", "operator", "airline");
  const warning = page.getByRole("alert").filter({ hasText: OUTAGE_MESSAGE });
  const status = () => cluster.run(["status"], key);
  const outage = { code: 10, stdout: expect.stringMatching(OUTAGE_MESSAGE) };
  async function expectOutage() {
    await expect(warning).toBeVisible();
    for (const label of TILES) await expect(tile(page, label), label).toHaveText("?");
    await expect(page.getByText("All agents are being governed")).toBeHidden();
  }
  await logIn(page, cluster.url(), key);
  await expect(page.getByText("All agents are being governed")).toBeVisible();
  await expect(tile(page, "Blocked")).toHaveText("0");

  cluster.kill(2);
  cluster.kill(3);
  await Promise.all([
    expect(warning).toBeVisible({ timeout: 15_000 }),
    expect.poll(status, { timeout: 15_000 }).toMatchObject(outage),
  ]);

  // Wait until the node can no longer verify credentials. Holds are listed until then.
  await expect(() => expect(cluster.call("/v1/holds", undefined, key)).rejects.toThrow("no-quorum")).toPass({
    timeout: 30_000,
  });
  expect(await status()).toMatchObject(outage);
  await expectOutage();

  await page.reload();
  await loaded(page);
  await expectOutage();

  await press(button(page, "Log out"));
  await expect(page.getByRole("heading", { name: "Log in" })).toBeVisible();
  await logIn(page, cluster.url(), key);
  await loaded(page);
  await expectOutage();
  await goTo(page, "Cluster");
  await expect(warning).toBeVisible();
});
