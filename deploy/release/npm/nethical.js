#!/usr/bin/env node
// Starts the `nethical` binary from the package for this platform, which npm installs as an optional dependency.
const { spawn } = require("node:child_process");
const { constants } = require("node:os");

const platform = `nethical-cli-${process.platform}-${process.arch}`;

function fail(message) {
  console.error(`error: ${message}`);
  process.exit(1);
}

function locate() {
  if (!(platform in require("./package.json").optionalDependencies)) {
    fail(`Nethical has no build for ${process.platform} on ${process.arch}. On Windows, use WSL 2.`);
  }
  try {
    return require.resolve(`${platform}/nethical`);
  } catch {
    fail(`the package ${platform} is missing. Install nethical-cli again, without --omit=optional.`);
  }
}

const child = spawn(locate(), process.argv.slice(2), { stdio: "inherit" });
child.on("error", (error) => fail(`cannot start nethical, which needs glibc 2.28 or later on Linux: ${error.message}`));
child.on("exit", (code, signal) => process.exit(code ?? 128 + constants.signals[signal]));
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => child.kill(signal));
