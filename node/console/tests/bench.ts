// Benchmarks the console on one node with ten million decisions (override the number with NETHICAL_BENCH_DECISIONS). It
// measures the initial page load, the agent ranking, a report, the live feed at 1,000 actions per second, and decision
// latency with 5,000 open feeds and 100 stalled ones. Timings are printed but not asserted.
//
// The benchmark requires an optimised binary in NETHICAL_BIN, 10 GB of disk space and `ulimit -n 8192`.
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { expect, type Page, test } from "@playwright/test";
import { WebSocket } from "ws";
import type { Schemas } from "../src/api/client";
import { Cluster } from "./support/cluster";

const DECISIONS = Number(process.env.NETHICAL_BENCH_DECISIONS ?? 10_000_000);
const [FEEDS, STALLED_FEEDS] = [5_000, 100];
const PHASE_S = 20;

async function load(cluster: Cluster, flags: string) {
  const common = `load --tenant bench --agents 1000 --duration ${PHASE_S} -o json`;
  const { stdout, stderr } = await cluster.run(`${common} ${flags}`.split(" "));
  // Ignore the exit code: a run that misses a latency target exits with an error, but still prints its results.
  if (!stdout) throw new Error(stderr);
  return JSON.parse(stdout) as { decided: number; failed: number; latency_ms: { p50: number; p99: number } };
}

async function timed(what: string, work: () => Promise<unknown>) {
  const start = performance.now();
  await work();
  console.log(`${what}: ${Math.round(performance.now() - start)} ms`);
}

async function firstPage(page: Page, cluster: Cluster) {
  await page.request.post(`${cluster.url()}/v1/session`, { headers: { authorization: `Bearer ${cluster.token}` } });
  const network = await page.context().newCDPSession(page);
  let bytes = 0;
  network.on("Network.loadingFinished", ({ encodedDataLength }) => (bytes += encodedDataLength));
  network.on("Network.webSocketFrameReceived", ({ response }) => (bytes += response.payloadData.length));
  await network.send("Network.enable");
  await timed("first page, with status, totals and feed", async () => {
    await page.goto(cluster.url());
    const parts = [/All agents are being governed/, /Decisions[\d,]{3}/, /load-agent-/];
    await page.waitForFunction((parts) => parts.every((part) => part.test(document.body.textContent ?? "")), parts);
  });
  console.log(`first page: ${Math.round(bytes / 1_000)} KB`);
}

async function fastFeed(page: Page, cluster: Cluster) {
  const longest = page.evaluate(async (seconds) => {
    let [longest, last] = [0, performance.now()];
    for (const end = last + 1_000 * seconds; last < end; last = performance.now()) {
      await new Promise(requestAnimationFrame);
      longest = Math.max(longest, performance.now() - last);
    }
    return Math.round(longest);
  }, PHASE_S);
  const { decided } = await load(cluster, "--rps 1000");
  console.log(
    `${decided / PHASE_S} actions per second: the longest gap between rendered frames was ${await longest} ms`,
  );
}

async function manyFeeds(cluster: Cluster) {
  const latency = async (what: string) => {
    const { latency_ms, failed } = await load(cluster, "--rps 200");
    console.log(`decisions ${what}: p50 ${latency_ms.p50} ms, p99 ${latency_ms.p99} ms, ${failed} failed`);
  };
  await latency("without feeds");
  const readers: { socket: WebSocket; frames: number }[] = [];
  while (readers.length < FEEDS + STALLED_FEEDS) {
    const headers = { authorization: `Bearer ${cluster.token}` };
    const reader = {
      socket: new WebSocket(`${cluster.url()}/v1/feed`, { headers, skipUTF8Validation: true }),
      frames: 0,
    };
    reader.socket.on("message", () => (reader.frames += 1));
    await once(reader.socket, "open");
    if (readers.push(reader) > FEEDS) reader.socket.pause();
  }
  await sleep(2_000);
  for (const reader of readers) reader.frames = 0;
  await latency(`with ${FEEDS} feeds and ${STALLED_FEEDS} stalled ones`);
  const frames = readers.slice(0, FEEDS).map((reader) => reader.frames);
  console.log(`each feed received ${Math.min(...frames)} to ${Math.max(...frames)} frames in ${PHASE_S} s`);
  for (const { socket } of readers) socket.terminate();
}

test("console performance with a large audit trail and many open feeds", async ({ page }) => {
  test.setTimeout(0);
  const cluster = await Cluster.start({ args: ["--nodes", "1"] });
  try {
    await cluster.admin("tenant", "put", "bench");
    for (let decided = 0; decided < DECISIONS; ) {
      const more = (await load(cluster, "--rps 0 --batch 250 --in-flight 8")).decided;
      expect(more).toBeGreaterThan(0);
      decided += more;
      console.log(`${decided} decisions`);
    }
    await firstPage(page, cluster);
    const ranking = () => cluster.call<Schemas["StatsView"]>("/v1/stats?by=agent&sort=blocked");
    await timed("ranking of agents", async () => expect((await ranking()).missing_partitions).toBeUndefined());
    const from = new Date(Date.now() - 30 * 86_400_000).toISOString();
    await timed("report for 30 days", () => cluster.call("/v1/reports", { tenant: "bench", from }));
    await fastFeed(page, cluster);
    await page.close();
    await manyFeeds(cluster);
  } finally {
    await cluster.stop();
  }
});
