// Tests the search, links and Content-Security-Policy of the documentation that a node serves.
import { DESKTOP, expect, PHONE, test } from "./support/test";

test("the search finds a page, on a phone and a wide screen", async ({ cluster, page }) => {
  for (const viewport of [PHONE, DESKTOP]) {
    await page.setViewportSize(viewport);
    await page.goto(`${cluster.url()}/docs`);
    const input = page.getByRole("searchbox");
    const search = page.getByRole("button", { name: "Search" }).first();
    // The button works only after the page's scripts have loaded. A dialog that opens late covers the button.
    await expect(async () => {
      if (!(await input.isVisible())) await search.click({ timeout: 2_000 });
      await expect(input).toBeVisible({ timeout: 2_000 });
    }).toPass();

    await input.fill("what is an unsupported media type");
    const first = page.getByRole("listbox").locator("a.result").first();
    await expect(first).toHaveAttribute("href", /#unsupported-media-type$/);
    await first.click();

    await expect(page).toHaveURL(/\/errors\.html#unsupported-media-type$/);
    await expect(page.getByRole("heading", { name: "unsupported-media-type" })).toBeInViewport();
    expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBeLessThanOrEqual(viewport.width);
  }
});

test("every link and image leads to a file and an anchor that exist", async ({ cluster, request }) => {
  const bodies = new Map<string, string>();
  // The loop crawls the whole site, because iterating over a `Set` also visits items that are added during the loop.
  const links = new Set([`${cluster.url()}/docs/`]);

  for (const link of links) {
    const [url = "", anchor] = link.split("#");
    if (!bodies.has(url)) {
      const response = await request.get(url);
      expect.soft(response.status(), url).toBe(200);
      const html = response.headers()["content-type"]?.startsWith("text/html") ? await response.text() : "";
      bodies.set(url, html);
      for (const [, target = ""] of html.matchAll(/<(?:a|img) [^>]*?(?:href|src)="([^"]+)"/g)) {
        const { origin, href } = new URL(target, url);
        if (origin === cluster.url()) links.add(href);
      }
    }
    if (anchor && !bodies.get(url)?.includes(` id="${decodeURIComponent(anchor)}"`)) {
      expect.soft(link, "the page has no such anchor").toBeUndefined();
    }
  }
  expect(bodies.size).toBeGreaterThan(20);
});

test("only the documentation allows inline styles, and no page allows inline scripts", async ({ cluster, request }) => {
  const policy = async (path: string) => (await request.get(cluster.url() + path)).headers()["content-security-policy"];
  expect(await policy("/docs/")).toContain("script-src 'self'; style-src 'self' 'unsafe-inline';");
  expect(await policy("/")).toContain("script-src 'self'; style-src 'self';");
});
