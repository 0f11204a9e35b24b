// Runs the console's tests in the locally installed Chromium, against real nodes that serve the embedded console. Set
// NETHICAL_BIN to the path of the `nethical` binary, and NETHICAL_CHROMIUM to the path of the browser.
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { defineConfig } from "@playwright/test";

const BROWSERS = ["chromium", "chromium-browser", "google-chrome"];

function chromium(): string {
  const { NETHICAL_CHROMIUM: given, PATH = "" } = process.env;
  const onPath = BROWSERS.flatMap((name) => PATH.split(delimiter).map((directory) => join(directory, name)));
  const found = (given ? [given] : onPath).find((path) => existsSync(path));
  if (found) return found;
  throw new Error(
    given
      ? `NETHICAL_CHROMIUM is set to ${given}, which does not exist`
      : `Install one of ${BROWSERS.join(", ")}, or set NETHICAL_CHROMIUM`,
  );
}

export default defineConfig({
  testDir: "tests",
  workers: 1,
  retries: 0,
  forbidOnly: !!process.env.CI,
  reporter: "list",
  // These timeouts only abort tests that hang. A test that checks a latency guarantee sets its own timeout.
  timeout: 180_000,
  expect: { timeout: 30_000 },
  projects: [
    { name: "stories", testMatch: "*.spec.ts" },
    // `pictures` writes into the repository and `bench` is slow, so each project is defined only when its own npm
    // script is running.
    ...["pictures", "bench"]
      .filter((name) => name === process.env.npm_lifecycle_event)
      .map((name) => ({ name, testMatch: `${name}.ts` })),
  ],
  use: {
    actionTimeout: 30_000,
    screenshot: "only-on-failure",
    // Browsers treat loopback addresses as secure contexts. Tests use this host name to get the restrictions that apply
    // to plain HTTP.
    launchOptions: {
      executablePath: chromium(),
      args: ["--host-resolver-rules=MAP nethical.test 127.0.0.1"],
    },
  },
});
