// The onboarding page. It shows a code snippet for each kind of client, and confirms the connection when the first
// action arrives.
import { useQueries } from "@tanstack/react-query";
import { useState } from "react";
import { Link } from "wouter";
import { api, ok, type Schemas, useRead } from "../api/client";
import { useFeed } from "../api/feed";
import { useTenants } from "../api/reads";
import { sessionToken } from "../api/session";
import { Badge } from "../components/Badge";
import { Card, Notice, Page, Snippet } from "../components/Layout";
import { Failure } from "../components/Loaded";
import { Text } from "../components/Text";
import { useTenant } from "../lib/caller";

interface Target {
  endpoint: string;
  tenant: string;
  needsKey: boolean;
}

/** Quotes a string for a POSIX shell. */
const quoted = (text: string) => `'${text.replaceAll("'", "'\\''")}'`;

const CLIENTS: Record<string, { docs: string; code: (target: Target) => string }> = {
  curl: {
    docs: "/docs/how-to/connect/http.html",
    code: ({ endpoint, tenant, needsKey }) => {
      const action = { tenant, agent_id: "my-agent", kind: "tool_call", name: "search", args: { query: "hello" } };
      const key = needsKey ? `  -H "authorization: Bearer $NETHICAL_TOKEN" \\\n` : "";
      const headers = `${key}  -H 'content-type: application/json' \\\n`;
      return `curl -s ${endpoint}/v1/decisions \\\n${headers}  -d ${quoted(JSON.stringify(action))}`;
    },
  },
  Python: {
    docs: "/docs/how-to/connect/python.html",
    code: ({ endpoint, tenant }) => `# pip install ./sdk/python
from nethical import Nethical

guard = Nethical("${endpoint}", tenant=${JSON.stringify(tenant)}, agent="my-agent")

@guard.tool
def search(query: str) -> str:
    return f"results for {query}"

print(search("hello"))`,
  },
  TypeScript: {
    docs: "/docs/how-to/connect/typescript.html",
    code: ({ endpoint, tenant }) => `// npm install ./sdk/typescript
import { Nethical } from "nethical-sdk";

const guard = new Nethical({ endpoints: "${endpoint}", tenant: ${JSON.stringify(tenant)}, agent: "my-agent" });
const search = guard.tool("search", async ({ query }) => "results for " + query);

console.log(await search({ query: "hello" }));`,
  },
  "Coding agent": {
    docs: "/docs/getting-started/coding-agent.html",
    code: ({ endpoint, tenant, needsKey }) => {
      const key = needsKey ? " --token-variable NETHICAL_TOKEN" : "";
      return `nethical hook install --endpoint ${endpoint} --tenant ${quoted(tenant)}${key}`;
    },
  },
  "MCP server": {
    docs: "/docs/how-to/connect/mcp.html",
    code: ({ endpoint, tenant }) =>
      `nethical guard --endpoint ${endpoint} --tenant ${quoted(tenant)} -- npx YOUR-SERVER`,
  },
};

export function Snippets() {
  const [client, setClient] = useState("curl");
  // Check whether an API key is required. A development cluster accepts unauthenticated actions from the same host, and
  // creates their tenants automatically.
  const anonymous = useRead(["anonymous"], () => ok(api.GET("/v1/whoami", { credentials: "omit" })), { every: false });
  const [chosen, first] = [useTenant(), useTenants().data?.[0]?.tenant];
  if (!anonymous.data) return <Failure error={anonymous.error} />;
  if (sessionToken())
    return (
      <Notice tone="note">
        Run <code>nethical hook install</code> to connect a coding agent. The SDKs and <code>nethical guard</code> need
        no endpoint or key on this machine, because they read the{" "}
        <a href="/docs/reference/profile.html">connection profile</a>.
      </Notice>
    );
  const needsKey = !anonymous.data.permissions.includes("decide");
  const tenant = chosen ?? (needsKey ? first : "my-team");
  if (!tenant)
    return (
      <Notice tone="note">
        Every agent belongs to a tenant. <Link href="/settings/tenants">Create a tenant first.</Link>
      </Notice>
    );
  const { code, docs } = CLIENTS[client] as (typeof CLIENTS)[string];
  return (
    <>
      <fieldset className="segments" aria-label="Client type">
        {Object.keys(CLIENTS).map((name) => (
          <button key={name} type="button" aria-pressed={name === client} onClick={() => setClient(name)}>
            {name}
          </button>
        ))}
      </fieldset>
      {needsKey && (
        <p>
          First, set <code>NETHICAL_TOKEN</code> to an API key with the <code>gateway</code> role. An administrator can
          create one under <Link href="/settings/keys">API keys</Link>.
        </p>
      )}
      <Snippet label={`Snippet for ${client}`}>{code({ endpoint: location.origin, tenant, needsKey })}</Snippet>
      <a href={docs}>Read the guide</a>
    </>
  );
}

/**
 * Returns the first action that confirms a new connection. The action must come from `my-agent`, which the snippets
 * use, or from an agent that had no actions before the page was opened.
 */
function useFirstAction() {
  const { data, error } = useFeed(useTenant());
  const [before, setBefore] = useState<Set<string>>();
  const fresh = (before && data?.decisions.filter(({ id }) => !before.has(id))) ?? [];
  if (data && !before) setBefore(new Set(data.decisions.map(({ id }) => id)));
  // Look up each agent once, so that agents that were already active are not reported as new connections.
  const names = [
    ...new Map(fresh.map((decision) => [JSON.stringify([decision.tenant, decision.agent]), decision])).values(),
  ];
  const lookups = names.map(({ tenant, agent }) => ({
    queryKey: ["first action", tenant, agent],
    queryFn: () =>
      ok(api.GET("/v1/agents/{tenant}/{agent}", { params: { path: { tenant: tenant ?? "", agent: agent ?? "" } } })),
    refetchInterval: false as const,
    staleTime: Number.POSITIVE_INFINITY,
  }));
  const agents = useQueries({ queries: lookups });
  const isNew = (agent: string | null | undefined, at: number) =>
    agent === "my-agent" ||
    (agents[at]?.data?.actions ?? Infinity) <= fresh.filter((other) => other.agent === agent).length;
  const [first, setFirst] = useState<Schemas["LiveDecision"]>();
  const found = names.find(({ agent }, at) => isNew(agent, at));
  if (found && !first) setFirst(found);
  return { first, error };
}

export function Connect() {
  const { first, error } = useFirstAction();
  return (
    <Page title="Connect" lead="Set up an agent to request a decision before each action.">
      <Card title="1. Send an action">
        <Snippets />
      </Card>
      <Card title="2. Check the connection">
        <Failure error={error} />
        {first ? (
          <Notice tone="good">
            <strong>Connected.</strong> <Text>{`${first.agent} requested ${first.name}`}</Text>:{" "}
            <Badge>{first.verdict}</Badge> <Link href={`/decisions/${first.id}`}>View the decision</Link>
          </Notice>
        ) : (
          <Notice tone="plain">Waiting for the first action from a new agent…</Notice>
        )}
      </Card>
    </Page>
  );
}
