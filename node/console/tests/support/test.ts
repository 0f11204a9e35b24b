// Playwright fixtures for all tests: a shared cluster that requires credentials, and a browser context that fails the
// test on any uncaught page error or Content-Security-Policy violation.
import { randomBytes } from "node:crypto";
import { test as base, expect } from "@playwright/test";
import { Cluster } from "./cluster";

export { expect };

export const DESKTOP = { width: 1_280, height: 800 };
export const PHONE = { width: 390, height: 800 };

export const test = base.extend<{ cluster: Cluster }, { running: { cluster?: Cluster } }>({
  running: [
    // biome-ignore lint/correctness/noEmptyPattern: Playwright infers fixture dependencies from this pattern
    async ({}, use) => {
      const running: { cluster?: Cluster } = {};
      await use(running);
      await running.cluster?.stop();
    },
    { scope: "worker" },
  ],

  // Tests share one cluster and use separate tenants. The cluster is restarted after a test kills nodes. That test runs
  // last in alphabetical order, so a restart is normally not needed.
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
    expect(problems, "page errors and Content-Security-Policy violations").toEqual([]);
  },
});
