// An approver sees every field and every digit of what an agent asks for, or is told what is missing.
import { expect, test } from "./support/test";

test("equal masks hide no field, long numbers keep their digits, and a cut secret is named", async ({
  cluster,
  page,
}) => {
  await cluster.tenant("exact");
  const headers = { authorization: `Bearer ${cluster.token}`, "content-type": "application/json" };
  await page.request.post(`${cluster.url()}/v1/session`, { headers });
  async function open(args: string) {
    const data = Buffer.from(`{"tenant":"exact","agent_id":"clerk","kind":"tool_call","name":"wire","args":${args}}`);
    const answer = await page.request.post(`${cluster.url()}/v1/decisions`, { headers, data });
    await page.goto(`${cluster.url()}/decisions/${(await answer.json()).decision_id}`);
  }
  const values = page.getByRole("region", { name: "The action" }).getByRole("definition");

  await open(`{"ann@example.com":1,"bob@example.com":1,"eve@example.com":2,"at_ns":0.12345678901234567891}`);
  await expect(values).toHaveText(["1", "1", "2", "0.12345678901234567891"]);

  await open(`{"card":"4111 1111 1111 1111"}`);
  await page.getByRole("button", { name: "Reveal" }).click();
  await expect(values).toHaveText(["4111 1111 1111 1111"]);

  const key = "MIIEowIBAAKCAQEA7vQx2LkP9rTzYw4NfBj6HsUa1cVgD8eXoMiR5tKbZ3nWqJhE";
  await open(JSON.stringify({ note: `-----BEGIN RSA PRIVATE KEY-----\n${key}; and more` }));
  await expect(page.getByText("An agent can hide a further command there")).toBeVisible();
});
