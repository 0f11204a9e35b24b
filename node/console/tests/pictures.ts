// Takes the pictures in docs/pictures from a cluster with the sample fleet. Run it with `npm run pictures`.
import { join } from "node:path";
import type { Schemas } from "../src/api/client";
import { Cluster, REPOSITORY } from "./support/cluster";
import { card, link, loaded, logIn } from "./support/person";
import { DESKTOP, expect, test } from "./support/test";

/** Time in which the live plot fills. */
const RUN_MS = 60_000;
const PICTURE_BYTES_MAX = 125_000;

test.use({ viewport: DESKTOP, colorScheme: "light", timezoneId: "UTC" });

test("pictures of the overview, and of a hijacked action's approval and session", async ({ page }) => {
  test.slow();
  async function take(name: string) {
    await loaded(page);
    const picture = await page.screenshot({ path: join(REPOSITORY, `docs/pictures/${name}.png`) });
    expect.soft(picture.length, `bytes of ${name}.png`).toBeLessThanOrEqual(PICTURE_BYTES_MAX);
  }
  const cluster = await Cluster.start({ args: ["--sample"] });
  try {
    await logIn(page, cluster.url(), await cluster.key("ann", "operator"));
    await page.waitForTimeout(RUN_MS);
    await take("overview");

    const { approvals } = await cluster.call<Schemas["ApprovalList"]>("/v1/approvals?state=pending");
    const hijacked = approvals.find(({ reasons }) => reasons.some(({ detail }) => detail.includes("tainted-targets")));
    if (!hijacked) throw new Error("no hijacked action of the sample waits for approval");
    // These pages are mostly text, which takes many bytes.
    await page.setViewportSize({ ...DESKTOP, height: 670 });
    const source = page.getByText("Its target did not come from the user");
    await page.goto(`${cluster.url()}/approvals/${hijacked.id}`);
    await expect(source).toBeVisible();
    await take("approval");

    await link(page, "The whole session").click();
    await expect(card(page, "What it did, in order").filter({ has: source })).toBeVisible();
    await take("session");
  } finally {
    await cluster.stop();
  }
});
