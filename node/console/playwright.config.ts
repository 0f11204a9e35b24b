// Runs the console's tests in the Chromium of this machine, against real nodes that serve their embedded console.
// NETHICAL_BIN names the binary, and NETHICAL_CHROMIUM the browser.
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
      ? `NETHICAL_CHROMIUM names ${given}, which does not exist`
      : `Install one of ${BROWSERS.join(", ")}, or set NETHICAL_CHROMIUM`,
  );
}

export default defineConfig({
  testDir: "tests",
  workers: 1,
  retries: 0,
  forbidOnly: !!process.env.CI,
  reporter: "list",
  // These only end a test that hangs. A time that the product promises is stated where it is checked.
  timeout: 180_000,
  expect: { timeout: 30_000 },
  projects: [
    { name: "stories", testMatch: "*.spec.ts" },
    // One writes into the repository and the other takes long, so each exists only for its own npm script.
    ...["pictures", "bench"]
      .filter((name) => name === process.env.npm_lifecycle_event)
      .map((name) => ({ name, testMatch: `${name}.ts` })),
  ],
  use: {
    actionTimeout: 30_000,
    screenshot: "only-on-failure",
    // Browsers treat a loopback address like HTTPS. Under this name, a node is on plain HTTP.
    launchOptions: {
      executablePath: chromium(),
      args: ["--host-resolver-rules=MAP nethical.test 127.0.0.1"],
    },
  },
});
