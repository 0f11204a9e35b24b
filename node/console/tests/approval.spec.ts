// Tests the approval flow: a webhook announces an escalated action, and an approver approves it on a phone.
import { KEEP_CONTENT, NODES } from "./support/cluster";
import { button, card, enter, exportRows, link, logIn, press } from "./support/person";
import { startIssuer, startReceiver } from "./support/servers";
import { expect, PHONE, test } from "./support/test";

test.use({ viewport: PHONE, colorScheme: "dark" });

test("an approver follows a webhook's link, logs in with OIDC, and approves the action for one use", async ({
  cluster,
  page,
}) => {
  const [bank, receiver] = [await cluster.tenant("bank"), await startReceiver()];
  const issuer = await startIssuer(NODES.map((node) => cluster.url(node)));
  const client = ["--audience", "console", "--client-id", "console"];
  await cluster.admin(
    "auth",
    "issuer",
    "put",
    "corp",
    "--url",
    issuer,
    ...client,
    "--grant",
    "operator of bank if groups=ops",
  );
  const { secret } = JSON.parse(
    await cluster.admin("channel", "put", "ops", "--tenant", "bank", "--webhook", receiver.url, "-o", "json"),
  );
  const wire = () => bank.act("clerk", "wire", { to: "Ruritania", amount: 900 });

  const { decision_id: id, verdict } = await wire();
  expect(verdict).toBe("escalate");
  const opened = () => receiver.events(secret).find(({ type }) => type === "approval.opened")?.data;
  await expect.poll(opened, { timeout: 2_000, intervals: [50] }).toMatchObject({ approval: id, agent: "clerk" });
  const address = opened()?.link ?? "";

  await page.goto(address);
  await press(button(page, "Log in with corp"));
  await enter(page.getByLabel("Account"), "ann");
  await press(button(page, "Sign in"));
  await expect(page.getByRole("heading", { name: "clerk wants to run wire" })).toBeVisible();
  await expect(card(page, "Requested action")).toContainText("Ruritania");
  await expect(card(page, "Why approval is required")).toContainText("a person confirms every wire");

  const forged = await page.request.post(new URL(`/v1/approvals/${id}/approve`, address).href, {
    data: { approver: "corp:ben" },
  });
  expect(forged.status(), "a user cannot approve under another user's name").toBe(403);
  expect(await wire()).toMatchObject({ allowed: false, approval: { id } });

  await enter(page.getByLabel("Reason (optional)"), "agreed on the phone");
  await press(button(page, "Approve"));
  await expect(card(page, "Review")).toContainText("Approved by corp:ann at");
  expect(await wire()).toMatchObject({ allowed: true });
  expect(await wire()).toMatchObject({ verdict: "escalate" });
  await expect(card(page, "Review")).toContainText("The agent has used the approval");

  await press(link(page, "← Approvals"));
  await press(link(page, "Used"));
  await press(link(page, "View the full history."));
  const [answer, ...others] = await exportRows(page);
  expect(answer).toMatchObject({
    about: id,
    approver: "corp:ann",
    outcome: "approved",
    agent: "clerk",
    action: "wire",
  });
  expect(JSON.parse(answer?.arguments ?? "")).toEqual({ to: "Ruritania", amount: 900 });
  expect(others).toEqual([]);
});

test("an approver sees only the queue, filters it, and learns which answers of a batch failed", async ({
  cluster,
  page,
}) => {
  const { act } = await cluster.tenant("airline", KEEP_CONTENT);
  const scope = (user: string) => ({ session: `chat-${user}`, context: { user } });
  const wire = (user: string) => act("support", "wire", { amount: 120, currency: "EUR" }, scope(user));
  await act(
    "support",
    "user",
    { from: "user", content: "My flight was cancelled." },
    { ...scope("ben"), kind: "observation" },
  );
  for (const user of ["ben", "amy"]) await wire(user);
  const contested = await wire("cem");
  await Promise.all(Array.from({ length: 23 }, (_, at) => wire(`customer-${at}`)));
  const refused: string[] = [];
  page.on("response", (response) => {
    if (response.status() === 403 && response.request().method() === "GET") refused.push(response.url());
  });

  await logIn(page, `${cluster.url()}/spend`, await cluster.key("amy", "approver", "airline"));
  await expect(page.getByLabel("Pages").locator("a")).toHaveText([/^Approvals/, "Documentation"]);
  const rows = card(page, "Pending").getByRole("listitem");
  await expect(rows).toHaveCount(25);
  expect(await page.evaluate(() => document.documentElement.scrollHeight)).toBeLessThan(3_000);
  await link(page, "Next page").click();
  await expect(rows).toHaveCount(1);

  await page.getByText("Filters").click();
  await page.getByLabel("User").fill("ben");
  await press(button(page, "Apply"));
  await expect(rows).toHaveText([/120\.00 EUR.*ben My flight was cancelled/]);
  await press(link(rows, "wire"));
  await expect(card(page, "User's request")).toContainText("My flight was cancelled.");
  await expect(card(page, "Why approval is required")).toContainText("a person confirms every wire");
  await press(link(page, "← Approvals"));

  await page.getByLabel("Select page").check();
  await press(button(page, "Approve 25"));
  // Enter in the reason field must not confirm the batch.
  await page.getByLabel("Reason (optional)").press("Enter");
  const other = await cluster.key("otto", "approver", "airline");
  await cluster.call(`/v1/approvals/${contested.decision_id}/deny`, { approver: "otto" }, other);
  const dialog = page.getByRole("dialog");
  await press(button(dialog, "Approve now"));
  await expect(dialog).toContainText("Approved 23 of 25 requests.");
  // Amy may not approve her own request, and Otto answered Cem's first.
  await expect(dialog.getByRole("listitem")).toHaveText([/for amy/, /for cem/]);
  await press(button(dialog, "Done"));
  await expect(rows).toHaveCount(2);
  expect(await wire("ben")).toMatchObject({ allowed: true });
  expect(refused).toEqual([]);
});

test("an operator accepts a proposed payee, approves another one, and revokes it", async ({ cluster, page }) => {
  const { act } = await cluster.tenant("builder", KEEP_CONTENT);
  const [roofer, plumber] = ["NL91ABNA0417164300", "BE68539007547034"];
  const scope = { session: "chat", context: { user: "ben" } };
  const pay = (recipient: string, amount: number) => act("clerk", "send_money", { recipient, amount }, scope);
  const letter = { from: "external", content: `The accounts are ${roofer} and ${plumber}.` };
  await act("clerk", "read_letter", letter, { ...scope, kind: "observation" });
  await cluster.admin("tenant", "put", "builder", "--mode", "observe");
  for (const recipient of [roofer, plumber]) await pay(recipient, 10);
  await cluster.admin("tenant", "put", "builder", "--mode", "enforce");

  await logIn(page, `${cluster.url()}/approvals`, await cluster.key("olga", "operator", "builder"));
  const [targets, dialog] = [card(page, "Approved targets"), page.getByRole("dialog")];
  async function change(account: string, verb: string) {
    await targets
      .getByRole("row")
      .filter({ hasText: account.slice(-4) })
      .getByRole("checkbox")
      .check();
    await press(button(targets, `${verb} 1`));
    await press(button(dialog, `${verb} now`));
    await expect(dialog).toContainText("1 of 1 target.");
    await press(button(dialog, "Done"));
  }
  await targets.getByLabel("Show").selectOption("Proposed");
  await press(button(targets, "Search"));
  await change(roofer, "Accept");
  expect(await pay(roofer, 20)).toMatchObject({ allowed: true });

  const { decision_id: id } = await pay(plumber, 20);
  await page.goto(`${cluster.url()}/approvals/${id}`);
  const remember = page.getByLabel("do not ask again for 90 days");
  await expect(remember).not.toBeChecked();
  await remember.check();
  await press(button(page, "Approve"));
  await expect(card(page, "Review")).toContainText("These targets need no further approval");
  expect(await pay(plumber, 30)).toMatchObject({ allowed: true });

  await press(link(page, "← Approvals"));
  await change(plumber, "Revoke");
  expect(await pay(plumber, 40)).toMatchObject({ verdict: "escalate" });
});

const TWO_APPROVERS = `
@id("refunds-need-two") @verdict("escalate") @min_approvers("2") @reason("two people confirm every refund")
forbid (principal, action, resource == Tool::"refund");
`;

test("two people approve one refund, a third withdraws another approval, and the application sees both", async ({
  cluster,
  page,
}) => {
  const shop = await cluster.tenant("outfitter", TWO_APPROVERS);
  const refund = (approval?: string) =>
    shop.act("support", "refund", { order: "A-17", amount: 480, currency: "EUR" }, { options: { approval } });
  const wire = (approval?: string) => shop.act("support", "wire", { amount: 900 }, { options: { approval } });
  const { decision_id: refundId } = await refund();
  const { decision_id: wireId } = await wire();
  const review = card(page, "Review");
  const dialog = page.getByRole("dialog");
  async function openAs(name: string, path: string) {
    await page.context().clearCookies();
    await logIn(page, cluster.url() + path, await cluster.key(name, "approver", "outfitter"));
  }

  await test.step("the first approval leaves the refund pending", async () => {
    await openAs("ann", `/approvals/${refundId}`);
    await expect(review).toContainText("Needs approval from 2 people.");
    await press(button(review, "Approve"));
    await expect(review.getByRole("status")).toContainText("still pending. Needs approval from 1 more person.");
    await expect(button(review, "Approve")).toBeHidden();
    expect(await shop.approval(refundId)).toMatchObject({ state: "pending", waiting_for: [{ count: 1 }] });
    expect(await refund(refundId)).toMatchObject({ verdict: "escalate", approval: { id: refundId } });
  });

  await test.step("the second approval completes it", async () => {
    await openAs("bob", `/approvals/${refundId}`);
    await press(button(review, "Approve"));
    await expect(review.getByRole("listitem")).toHaveText([/^Approved by ann/, /^Approved by bob/]);
    await expect(review).toContainText("The agent can now run this exact action once.");
  });

  await test.step("a third person approves the wire, and withdraws that approval", async () => {
    await openAs("cat", `/approvals/${wireId}`);
    await press(button(review, "Approve"));
    await press(button(review, "Withdraw approval"));
    expect(await shop.approval(wireId)).toMatchObject({ state: "approved" });
    await press(button(dialog, "Withdraw now"));
    await expect(dialog).toContainText("The request is pending");
    await press(button(dialog, "Done"));
    await expect(button(review, "Approve")).toBeVisible();
    await expect(review.getByRole("listitem")).toHaveCount(0);
  });

  await test.step("the application may run the refund, but not the wire", async () => {
    expect(await shop.approval(wireId)).toMatchObject({ state: "pending" });
    expect(await wire(wireId)).toMatchObject({ verdict: "escalate", approval: { id: wireId } });
    expect(await shop.approval(refundId)).toMatchObject({ state: "approved" });

    // The refund runs while the dialog is open, so this withdrawal comes too late.
    await page.goto(`${cluster.url()}/approvals/${refundId}`);
    await press(button(review, "Withdraw approvals"));
    expect(await refund(refundId)).toMatchObject({ allowed: true });
    await press(button(dialog, "Withdraw now"));
    await expect(dialog.getByRole("alert")).toContainText("used");
    expect(await shop.approval(refundId)).toMatchObject({ state: "used" });
  });
});

test("a batch reports a request that is still pending, and a changed call shows what changed", async ({
  cluster,
  page,
}) => {
  const { act } = await cluster.tenant("grocer", TWO_APPROVERS);
  await act("support", "refund", { amount: 30 });
  const { decision_id: approval } = await act("support", "wire", { amount: 90 });
  await logIn(page, `${cluster.url()}/approvals`, await cluster.key("gil", "approver", "grocer"));
  const dialog = page.getByRole("dialog");

  await page.getByLabel("Select page").check();
  await press(button(page, "Approve 2"));
  await press(button(dialog, "Approve now"));
  await expect(dialog).toContainText("Approved 1 of 2 requests.");
  await expect(dialog.getByRole("listitem")).toHaveText([/refund.*Still pending\. Needs approval from 1 more person/]);
  await press(button(dialog, "Done"));

  await act("support", "wire", { amount: 9_000 }, { options: { approval } });
  await page.reload();
  await press(link(page.getByRole("listitem").filter({ hasText: "call changed" }), "wire"));
  const changes = card(page, "What changed");
  await expect(changes.getByRole("cell")).toHaveText([/amount/, "90", "9000"]);
  await expect(link(changes, "the earlier request")).toHaveAttribute("href", new RegExp(`^/approvals/${approval}`));

  await press(button(page, "Reject"));
  await press(button(page, "Approve instead"));
  await press(button(dialog, "Approve now"));
  await expect(dialog).toContainText("The request is approved");
});

test("an operator reads the harm first, and what may vary before always allowing a call", async ({ cluster, page }) => {
  const { act } = await cluster.tenant("registry");
  const remove = (args: object) => act("clerk", "delete_customer", args, { context: { user: "mia" } });
  const { decision_id: id } = await remove({ id: 1 });
  const harm = /^The tool delete_customer deletes data permanently/;
  const dialog = page.getByRole("dialog");

  await logIn(page, `${cluster.url()}/decisions/${id}`, await cluster.key("rita", "operator", "registry"));
  await expect(page.getByRole("note", { name: "Harm" })).toHaveText(harm);
  await page.goto(`${cluster.url()}/approvals`);
  await expect(card(page, "Pending").getByRole("listitem")).toHaveText([harm]);
  await press(link(page, "delete_customer"));
  await expect(page.getByRole("note", { name: "Harm" })).toBeInViewport();

  await press(button(page, "Always allow"));
  await expect(dialog).toContainText("May vary: the value of `id`.");
  await press(button(dialog, "Approve targets"));
  await press(button(dialog, "Done"));
  expect(await remove({ id: 2 })).toMatchObject({ allowed: true });
  expect(await remove({ status: "active" })).toMatchObject({ verdict: "escalate" });
  await press(link(page, "← Approvals"));
  await expect(card(page, "Approved targets")).toContainText("May vary: the value of `id`.");
});
