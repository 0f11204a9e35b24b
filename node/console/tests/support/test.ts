// What every test gets: a shared cluster with credentials, and a browser in which no page may fail or break its CSP.
import { randomBytes } from "node:crypto";
import { test as base, expect } from "@playwright/test";
import { Cluster } from "./cluster";

export { expect };

export const DESKTOP = { width: 1_280, height: 800 };
export const PHONE = { width: 390, height: 800 };

export const test = base.extend<{ cluster: Cluster }, { running: { cluster?: Cluster } }>({
  running: [
    // biome-ignore lint/correctness/noEmptyPattern: Playwright reads a fixture's needs from this pattern
    async ({}, use) => {
      const running: { cluster?: Cluster } = {};
      await use(running);
      await running.cluster?.stop();
    },
    { scope: "worker" },
  ],

  // Tests keep apart by their tenants. The one that kills nodes sorts last, which saves a second start.
  async cluster({ running }, use) {
    if (!running.cluster?.isWhole) {
      await running.cluster?.stop();
      running.cluster = await Cluster.start({ adminToken: randomBytes(24).toString("hex") });
    }
    await use(running.cluster);
  },

  async context({ context }, use) {
    const problems: string[] = [];
    context.on("weberror", (failure) => problems.push(`${failure.page()?.url()}: ${failure.error().stack}`));
    await context.exposeFunction("reportViolation", (violation: string) => problems.push(violation));
    await context.addInitScript(`addEventListener("securitypolicyviolation", (event) =>
      reportViolation(event.documentURI + ": " + event.blockedURI + " violates " + event.violatedDirective))`);
    await use(context);
    expect(problems, "errors of pages, and violations of the content security policy").toEqual([]);
  },
});
