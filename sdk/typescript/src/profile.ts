/** Reads the connection profile that `nethical hook install` saves (see docs/reference/profile.md). */

import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { isObject } from "./decision.js";
import { Misconfigured } from "./errors.js";

declare const process: { env: Record<string, string | undefined>; geteuid?: () => number };

const SYSTEM_PROFILE = "/etc/nethical/profile.json";
const DEV_ENDPOINT = "http://127.0.0.1:8001";

/** The settings that a client connects with. */
export interface Connection {
  endpoints: string[];
  key?: string | undefined;
  tenant?: string | undefined;
  /** The trusted CA certificates in PEM format. Defaults to the platform's trust store. */
  ca?: string | undefined;
}

interface Profile {
  endpoints: string[];
  ca?: string | null;
  tenant?: string | null;
  key?: string | null;
  token_variable?: string | null;
  node_uid?: number | null;
  on_demand?: { binary: string };
}

/**
 * Completes the given settings from the environment, and then from the profile. Starts the profile's local node
 * if it is not running.
 *
 * Throws `Misconfigured` if the profile is corrupt, or if a key could be the admin token.
 */
export function connection(settings: {
  endpoints?: string | string[] | undefined;
  key?: string | undefined;
  tenant?: string | undefined;
}): Connection {
  const env = process.env;
  const given = settings.endpoints?.length ? settings.endpoints : (env.NETHICAL_ENDPOINT ?? "");
  const list = typeof given === "string" ? given.split(",").filter((endpoint) => endpoint.trim()) : given;
  const nodes = list.length > 0 ? list : undefined;
  const key = settings.key || checked(env.NETHICAL_TOKEN, "NETHICAL_TOKEN");
  const tenant = settings.tenant || env.NETHICAL_TENANT || undefined;

  const profile = read();
  const listed = profile?.endpoints.map(origin) ?? [];
  // A stored key is valid for only one tenant.
  const suitsTenant = key || !profile?.key || !tenant || tenant === profile.tenant;
  const applies = nodes ? nodes.every((node) => listed.includes(origin(node))) : suitsTenant;
  if (!profile || !applies) return { endpoints: nodes ?? [DEV_ENDPOINT], key, tenant };

  if (profile.on_demand && profile.node_uid === process.geteuid?.()) {
    startLocalNode(profile.on_demand.binary, profile.endpoints);
  }
  const found = { endpoints: nodes ?? profile.endpoints, key, tenant, ca: profile.ca ?? undefined };
  if (key) return found;
  const variable = profile.token_variable;
  if (variable && !env[variable]) {
    throw new Misconfigured(`the profile expects an API key in ${variable}, which is not set`);
  }
  const saved = checked(variable ? env[variable] : (profile.key ?? undefined), variable ?? "the key in the profile");
  return { ...found, key: saved, tenant: tenant ?? profile.tenant ?? undefined };
}

function read(): Profile | undefined {
  const config = process.env.XDG_CONFIG_HOME || `${process.env.HOME ?? ""}/.config`;
  for (const path of [SYSTEM_PROFILE, `${config}/nethical/profile.json`]) {
    const text = textOf(path);
    if (text === undefined) continue;
    let profile: unknown;
    try {
      profile = JSON.parse(text);
    } catch {
      profile = undefined;
    }
    const endpoints = isObject(profile) ? profile.endpoints : undefined;
    if (Array.isArray(endpoints) && endpoints.every((endpoint) => URL.canParse(endpoint))) return profile as Profile;
    throw new Misconfigured(`the profile ${path} is corrupt: delete it and run \`nethical hook install\``);
  }
  return undefined;
}

/** Returns a file's contents, or `undefined` if it is missing or a sandbox denies access to it. */
function textOf(path: string): string | undefined {
  try {
    return readFileSync(path, "utf8");
  } catch {
    return undefined;
  }
}

function origin(endpoint: string): string {
  return URL.canParse(endpoint) ? new URL(endpoint).origin : endpoint;
}

/**
 * Returns `key`. Throws `Misconfigured` unless it has the form of an API key or a JWT.
 *
 * Administrators export the admin token, which can be any text, in the same variable as API keys.
 */
function checked(key: string | undefined, source: string): string | undefined {
  if (!key || key.startsWith("nth_") || (key.startsWith("ey") && key.split(".").length === 3)) return key;
  throw new Misconfigured(
    `${source} is not an API key or a JWT. If it is the admin token, the agent could approve its own ` +
      "actions: set it to a key from `nethical key create NAME --role gateway --tenant TENANT`",
  );
}

/**
 * Starts the local node unless it is running.
 *
 * Any command starts the node and verifies its certificate. If either fails, the command prints the reason and the
 * remedy, and requests then fail too.
 */
function startLocalNode(binary: string, endpoints: string[]): void {
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("NETHICAL_")));
  spawnSync(binary, ["status", "--endpoint", endpoints.join(",")], { env, stdio: ["ignore", "ignore", "inherit"] });
}
