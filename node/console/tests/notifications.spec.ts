// Tests that the overview reports failed notifications and expired approvals, and that editing a channel keeps its region.
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { button, enter, link, logIn, press } from "./support/person";
import { serve } from "./support/servers";
import { DESKTOP, expect, test } from "./support/test";

test.use({ viewport: DESKTOP });

test("the overview is not green after an approval expired unanswered", async ({ cluster, page }) => {
  const { act } = await cluster.tenant("night");
  const policy = join(cluster.env.HOME, "brief.cedar");
  writeFileSync(policy, '@id("brief") @verdict("escalate") @approval_ttl("1") forbid (principal, action, resource);');
  await cluster.admin("policy", "put", policy, "--tenant", "night", "--activate");
  await act("porter", "unlock");
  await logIn(page, cluster.url(), await cluster.key("nina", "operator", "night"));
  await expect(page.getByText("1 approval expired without an answer.")).toBeVisible();
  await expect(page.locator(".notice.good")).toBeHidden();
});

test("the overview is not green while a channel fails", async ({ cluster, page }) => {
  const port = await serve((_, response) => response.writeHead(500).end());
  const url = `http://127.0.0.1:${port}/`;
  const dock = await cluster.tenant("dock");
  const key = await cluster.key("dora", "tenant-admin", "dock");
  const put = ["channel", "put", "pager", "--tenant", "dock", "--webhook", url, "--region", "us-east-1"];
  await cluster.admin(...put, "--token", key);
  await logIn(page, cluster.url(), key);
  await expect(page.locator(".notice.good")).toBeVisible();

  await dock.act("crane", "wire");
  await expect(page.getByText("Notifications are not being delivered to 1 channel.")).toBeVisible();
  await expect(page.locator(".notice.good")).toBeHidden();

  await press(link(page, "View notification settings"));
  await press(button(page, "Edit"));
  const dialog = page.getByRole("dialog");
  await enter(dialog.getByLabel("Webhook URL"), url);
  await press(button(dialog, "Save"));
  await expect(dialog).toContainText("listener.public_url");
  expect(await cluster.call("/v1/channels?tenant=dock")).toMatchObject({ channels: [{ region: "us-east-1" }] });
});
