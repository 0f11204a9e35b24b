// Takes the screenshots in docs/pictures, using a cluster that runs the sample agents. Run it with `npm run pictures`.
import { join } from "node:path";
import type { Schemas } from "../src/api/client";
import { Cluster, REPOSITORY } from "./support/cluster";
import { card, link, loaded, logIn } from "./support/person";
import { DESKTOP, expect, test } from "./support/test";

/** Time to wait for the live chart to fill, in milliseconds. */
const RUN_MS = 75_000;
const PICTURE_BYTES_MAX = 160_000;

test.use({ viewport: DESKTOP, colorScheme: "light", timezoneId: "UTC" });

test("screenshots of the overview, and of the approval and session for a prompt injection", async ({ page }) => {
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
    if (!hijacked) throw new Error("the sample has no pending approval for a tainted target");
    const source = page.getByText("Possible prompt injection:", { exact: true });
    await page.goto(`${cluster.url()}/approvals/${hijacked.id}`);
    await expect(source).toBeVisible();
    await take("approval");

    await link(page, "View session").click();
    await expect(card(page, "Conversation").filter({ has: source })).toBeVisible();
    await take("session");
  } finally {
    await cluster.stop();
  }
});
