// Tests that an auditor can verify a report and a proof in a browser without HTTPS and without a network connection.
import type { Page } from "@playwright/test";
import { button, card, enter, goTo, logIn, press, save, tabTo } from "./support/person";
import { expect, PHONE, test } from "./support/test";

/** A well-formed verifier key that belongs to another cluster. */
const OTHER_CLUSTER_KEY = "nethical-dev/p/2/1+62e73dc1+AYUBnTpALDaoVVclM0OzMvkidquCPSOzCoTexuJgD7x5";

test.use({ viewport: PHONE, colorScheme: "light" });

/** Verifies a file, and returns the card with the result. */
async function verify(page: Page, file: string, key: string) {
  const form = card(page, "Verify a report or proof");
  await tabTo(form.getByLabel("File"));
  await form.getByLabel("File").setInputFiles({ name: "evidence", mimeType: "text/plain", buffer: Buffer.from(file) });
  await enter(form.getByLabel("Verifier key"), key);
  await expect(form).not.toContainText(/verified\./i);
  await press(button(form, "Verify"));
  return form;
}

test("a report and a proof verify offline on plain HTTP, and a changed digit or a wrong key fails", async ({
  cluster,
  page,
  context,
}) => {
  const clinic = await cluster.tenant("clinic");
  await clinic.act("nurse", "search");
  const { decision_id: id } = await clinic.act("nurse", "export");
  const key = await cluster.admin("audit", "key", "vkey", "--cluster");
  await logIn(
    page,
    `${cluster.url().replace("127.0.0.1", "nethical.test")}/decisions/${id}`,
    await cluster.key("audrey", "auditor", "clinic"),
  );
  expect(await page.evaluate(() => typeof crypto.subtle)).toBe("undefined");

  await press(button(page, "Get proof"));
  const proof = await save(button(page, "Download proof"));
  await context.setOffline(true);
  await enter(page.getByLabel("Verifier key"), key);
  await press(button(page, "Verify"));
  await expect(card(page, "Proof")).toContainText("Verified.");

  await context.setOffline(false);
  await goTo(page, "Reports and proofs");
  const report = await save(button(page, "Download report"));
  await context.setOffline(true);
  await expect(page.evaluate(() => fetch("/livez"))).rejects.toThrow();

  await expect(await verify(page, report, key)).toContainText(/Verified\. All \d+ sections/);
  await expect(await verify(page, proof, key)).toContainText(new RegExp(`Verified\\..*${id}.*block`));

  const [, before = "", section, digit] = /^(.*?<!--section (totals)-->.*?>)(\d)</s.exec(report) ?? [];
  expect(digit, "a number among the report's totals").toBeDefined();
  const changed = before + ((Number(digit) + 1) % 10) + report.slice(before.length + 1);
  await expect(await verify(page, changed, key)).toContainText(`Not verified. The section "${section}" was changed`);
  for (const file of [report, proof])
    await expect(await verify(page, file, OTHER_CLUSTER_KEY)).toContainText(/Not verified\..*sign/);
});
