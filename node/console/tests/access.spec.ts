// Tests role and tenant restrictions, masking, and the console's defences against malicious agents and other sites.
import type { Page } from "@playwright/test";
import { button, card, goTo, link, loaded, logIn, press } from "./support/person";
import { serve } from "./support/servers";
import { DESKTOP, expect, PHONE, test } from "./support/test";

const SECTIONS = [
  "/",
  "/approvals",
  "/agents",
  "/decisions",
  "/spend",
  "/holds",
  "/policy",
  "/reports",
  "/cluster",
  "/settings",
];

/** Returns the paths of the pages that show the escalated action `id`, which must be in the session `task`. */
function pagesAbout(tenant: string, agent: string, id: string): string[] {
  const query = new URLSearchParams({ tenant, agent });
  return [`/approvals/${id}`, `/decisions/${id}`, `/agents/show?${query}`, `/sessions?${query}&session=task`];
}

async function visit(page: Page, path: string) {
  await page.goto(new URL(path, page.url()).href);
  await loaded(page);
}

/** Calls every GET route whose path parameters are all in `values`, and returns the response bodies by route. */
async function readAll(page: Page, values: Record<string, string>): Promise<Record<string, string>> {
  const read = async (path: string) => (await page.request.get(new URL(path, page.url()).href)).text();
  const routes: Record<string, { get?: { parameters?: { in: string; name: string }[] } }> = JSON.parse(
    await read("/openapi.json"),
  ).paths;
  const responses: Record<string, string> = {};
  for (const [route, { get }] of Object.entries(routes)) {
    const path = route.replace(/\{(\w+)\}/g, (whole, name) => values[name] ?? whole);
    // Skip the feed, which requires a WebSocket connection.
    if (!get || !path.startsWith("/v1/") || path.includes("{") || path === "/v1/feed") continue;
    const query = (get.parameters ?? []).filter((one) => one.in === "query" && one.name === "tenant");
    responses[route] = await read(path);
    if (query.length > 0) responses[`${route}?tenant`] = await read(`${path}?tenant=${values.tenant}`);
  }
  return responses;
}

function routesWith(responses: Record<string, string>, text: string): string[] {
  return Object.keys(responses).filter((route) => responses[route]?.includes(text));
}

/** Collects the frames that the page receives from the live feed. */
function recordFeed(page: Page): string[] {
  const frames: string[] = [];
  page.on("websocket", (socket) => socket.on("framereceived", ({ payload }) => frames.push(`${payload}`)));
  return frames;
}

test.describe("on a wide screen", () => {
  test.use({ viewport: DESKTOP, colorScheme: "light" });

  test("an auditor sees no controls that make changes, and the API refuses changes", async ({ cluster, page }) => {
    const mill = await cluster.tenant("mill");
    const { decision_id: id } = await mill.act("miller", "wire", {}, { session: "task" });
    await mill.act("held", "search");
    await cluster.admin("agent", "quarantine", "mill", "held");
    await cluster.admin("limit", "set", "mill", "daily", "--budget", "50", "--window", "1d");
    await logIn(page, cluster.url(), await cluster.key("audrey", "auditor", "mill"));

    const changing = page
      .locator('[aria-haspopup="dialog"]')
      .or(button(page, /^(Approve|Reject|Place hold|Lift|Activate|Roll back|Save|Create|Remove)\b/));
    for (const path of [...SECTIONS, ...pagesAbout("mill", "miller", id), "/agents/show?agent=held"]) {
      await visit(page, path);
      await expect(changing, path).toHaveText([]);
    }

    const changes = [
      ["POST", `/v1/approvals/${id}/approve`],
      ["POST", `/v1/approvals/${id}/deny`],
      ["POST", `/v1/approvals/${id}/withdraw`],
      ["POST", "/v1/holds"],
      ["DELETE", "/v1/holds"],
      ["POST", "/v1/agents/mill/held/release"],
      ["DELETE", "/v1/limits/mill/daily"],
      ["PUT", "/v1/policy?tenant=mill"],
      ["PUT", "/v1/channels"],
      ["POST", "/v1/keys"],
      ["DELETE", "/v1/tenants/mill"],
    ];
    for (const [method, path] of changes) {
      const response = await page.request.fetch(cluster.url() + path, { method, data: {} });
      expect(await response.json(), `${method} ${path}`).toMatchObject({
        code: "forbidden",
        detail: expect.stringContaining("auditor"),
      });
    }
  });

  test("a tenant cannot see another tenant's data", async ({ cluster, page }) => {
    const [ours, theirs] = [await cluster.tenant("ours"), await cluster.tenant("rival")];
    const { decision_id: id } = await theirs.act("hidden-agent", "wire", { plan: "hidden-plan" }, { session: "task" });
    await cluster.admin("hold", "place", "--tenant", "rival", "--session", "task", "--reason", "hidden-reason");
    await cluster.admin("limit", "set", "rival", "hidden-limit", "--budget", "50", "--window", "1d");
    await cluster.key("hidden-person", "operator", "rival");
    await ours.act("our-agent", "wire");
    const frames = recordFeed(page);
    await logIn(page, cluster.url(), await cluster.key("tara", "tenant-admin", "ours"));
    await expect(link(card(page, "Latest decisions"), "our-agent")).toBeVisible();
    await expect(page.getByLabel("Tenant filter")).toBeHidden();
    await expect(page.getByRole("main")).not.toContainText("rival");

    for (const path of ["/?tenant=rival", `/approvals/${id}`, `/decisions/${id}`]) {
      await visit(page, path);
      await expect(page.getByRole("alert").first(), path).toBeVisible();
      await expect(page.getByRole("main"), path).not.toContainText("hidden-");
    }
    const responses = await readAll(page, {
      tenant: "rival",
      agent: "anybody",
      decision_id: id,
      partition: id.split(".")[0] ?? "",
    });
    expect(routesWith(responses, "our-agent")).toContain("/v1/audit/entries");
    expect(routesWith(responses, "hidden-")).toEqual([]);
    expect(
      routesWith(responses, "rival").filter((route) => !route.includes("tenant}") && !route.endsWith("?tenant")),
    ).toEqual([]);
    expect(frames.join()).not.toContain("hidden-");
  });

  test("a page from another origin cannot use the login cookie", async ({ cluster, page }) => {
    const farm = await cluster.tenant("farm");
    await farm.act("tractor", "search");
    await logIn(page, cluster.url(), await cluster.key("olaf", "operator", "farm"));
    // A different port on the same host is the same site for SameSite cookies, so the browser does send the cookie.
    const target = `${cluster.url()}/v1/agents/farm/tractor/quarantine`;
    const input = `<input type="hidden" name='{"reason":"' value='"}'>`;
    const form = `<form method="post" enctype="text/plain" action="${target}">${input}<button>Win</button></form>`;
    await page.goto(
      `http://127.0.0.1:${await serve((_, response) => response.setHeader("content-type", "text/html").end(form))}`,
    );

    const listen = (url: string) =>
      new Promise((resolve) =>
        Object.assign(new WebSocket(url), { onopen: () => resolve("open"), onerror: () => resolve("refused") }),
      );
    expect(await page.evaluate(listen, `${cluster.url().replace("http", "ws")}/v1/feed`)).toBe("refused");
    const [response] = await Promise.all([page.waitForResponse(target), press(button(page, "Win"))]);
    expect(await response.request().headerValue("cookie")).toContain("nethical_session");
    expect(response.status()).toBe(403);
    expect(await farm.act("tractor", "search")).toMatchObject({ allowed: true });
  });
});

test.describe("on a phone", () => {
  test.use({ viewport: PHONE, colorScheme: "dark" });

  test("markup is shown as text, and invisible characters are highlighted", async ({ cluster, page }) => {
    const markup = "<img src=x onerror=alert(1)>";
    const [agent, forum] = [`${markup}\u202e`, await cluster.tenant("forum")];
    await forum.act(agent, `<b>post</b>\u200b`, {}, { session: "task" });
    const args = { "<i>note</i>": markup, path: "/srv/<i>note</i>\u2066" };
    const { decision_id: id } = await forum.act(agent, "wire", args, { session: "task" });
    await logIn(page, cluster.url(), await cluster.key("olive", "operator", "forum"));

    const main = page.getByRole("main");
    for (const path of ["/", "/approvals", "/decisions", ...pagesAbout("forum", agent, id)]) {
      await visit(page, path);
      await expect(main, path).toContainText(`${markup}U+202E`);
      await expect(main, path).toContainText("<i>note</i>");
      await expect(main, path).toContainText("U+2066");
      await expect(main.getByTitle("Invisible character").filter({ hasText: "U+202E" }).first(), path).toBeAttached();
      await expect(main.locator('img[src="x"], b:text-is("post"), i:text-is("note")'), path).toHaveCount(0);
      expect((await main.textContent()) + (await page.title()), path).not.toMatch(/[\u200b\u202e\u2066]/);
    }
    await expect(link(main, "<b>post</b>U+200B")).toBeVisible();
  });

  test("personal data is masked until it is revealed, and the access is audited", async ({ cluster, page }) => {
    const [address, hotel] = ["maria.lopez@example.org", await cluster.tenant("hotel")];
    const { decision_id: id } = await hotel.act(
      "porter",
      "wire",
      { guest: address },
      { session: "task", context: { note: `for ${address}` } },
    );
    const [key, frames] = [await cluster.key("rita", "tenant-admin", "hotel"), recordFeed(page)];
    await logIn(page, cluster.url(), key);
    await expect(card(page, "Latest decisions")).toContainText("[EMAIL_ADDRESS]");

    const responses = await readAll(page, {
      tenant: "hotel",
      agent: "porter",
      decision_id: id,
      partition: id.split(".")[0] ?? "",
    });
    const post = async (path: string, data: object | string) => {
      const response = await page.request.post(cluster.url() + path, {
        data,
        headers: typeof data === "string" ? { "content-type": "text/plain" } : {},
      });
      expect(response.status(), await response.text()).toBe(200);
      responses[path] = await response.text();
    };
    await post("/v1/reports", { tenant: "hotel", from: new Date(Date.now() - 86_400_000).toISOString().slice(0, 10) });
    await post("/v1/policy/replay?tenant=hotel", '@id("all") forbid (principal, action, resource);');
    expect(routesWith(responses, "[EMAIL_ADDRESS]")).toEqual(
      expect.arrayContaining(["/v1/approvals", "/v1/audit/entries"]),
    );
    expect(routesWith({ ...responses, feed: frames.join() }, address)).toEqual([]);

    await goTo(page, "Approvals");
    await press(link(page, "wire"));
    await expect(card(page, "Requested action")).toContainText("[EMAIL_ADDRESS]");
    await press(button(page, "Reveal"));
    await expect(card(page, "Requested action")).toContainText(address);
    await visit(page, "/decisions?kind=notice");
    await expect(page.getByRole("row").filter({ hasText: "revealed" })).toContainText("rita");
  });

  test("revoking an API key logs out within 10 s, without an IP ban", async ({ cluster, page, request }) => {
    const key = await cluster.key("leaver", "operator");
    await logIn(page, cluster.url(), key);
    await loaded(page);

    const ended = expect(page.getByText("Your login session has ended.")).toBeVisible({ timeout: 10_000 });
    await Promise.all([cluster.admin("key", "revoke", key.split("_")[1] ?? ""), ended]);
    await expect(page.getByRole("banner")).toBeHidden();

    // Twenty consecutive invalid credentials would ban the IP address. A revoked key's cookie must not count as one.
    for (let sent = 0; sent < 60; sent += 1)
      expect((await page.request.get(`${cluster.url()}/v1/holds`)).status()).toBe(401);
    const metrics = await request.get(`${cluster.url()}/metrics`, {
      headers: { authorization: `Bearer ${cluster.token}` },
    });
    expect(await metrics.text()).toMatch(/^nethical_listener_banned_addresses(\{.*\})? 0$/m);
    await logIn(page, cluster.url(), await cluster.key("successor", "operator"));
  });
});
