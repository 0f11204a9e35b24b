// How do I begin? A snippet for each kind of agent, and a light that turns green at its first action.
import { useQueries } from "@tanstack/react-query";
import { useState } from "react";
import { Link } from "wouter";
import { api, ok, type Schemas, useRead } from "../api/client";
import { useFeed } from "../api/feed";
import { useTenants } from "../api/reads";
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

/** Quotes a text for a shell. */
const quoted = (text: string) => `'${text.replaceAll("'", "'\\''")}'`;

const CLIENTS: Record<string, { docs: string; code: (target: Target) => string }> = {
  curl: {
    docs: "/docs/getting-started/integrate-an-agent.html",
    code: ({ endpoint, tenant, needsKey }) => {
      const action = { tenant, agent_id: "my-agent", kind: "tool_call", name: "search", args: { query: "hello" } };
      const key = needsKey ? `  -H "authorization: Bearer $NETHICAL_TOKEN" \\\n` : "";
      return `curl -s ${endpoint}/v1/decisions \\\n${key}  -H 'content-type: application/json' \\\n  -d ${quoted(JSON.stringify(action))}`;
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
import { Nethical } from "nethical";

const guard = new Nethical({ endpoints: "${endpoint}", tenant: ${JSON.stringify(tenant)}, agent: "my-agent" });
const search = guard.tool("search", async ({ query }) => "results for " + query);

console.log(await search({ query: "hello" }));`,
  },
  "Coding agent": {
    docs: "/docs/how-to/connect/claude-code.html",
    code: ({ endpoint, tenant, needsKey }) =>
      `nethical hook install --endpoint ${endpoint} --tenant ${quoted(tenant)}${needsKey ? " --token-variable NETHICAL_TOKEN" : ""}`,
  },
  "MCP server": {
    docs: "/docs/how-to/connect/mcp.html",
    code: ({ endpoint, tenant }) =>
      `nethical guard --endpoint ${endpoint} --tenant ${quoted(tenant)} -- npx YOUR-SERVER`,
  },
};

export function Snippets() {
  const [client, setClient] = useState("curl");
  // A development cluster takes actions from its own machine without a key, and creates their tenants.
  const stranger = useRead(["stranger"], () => ok(api.GET("/v1/whoami", { credentials: "omit" })), { every: false });
  const [chosen, first] = [useTenant(), useTenants().data?.[0]?.tenant];
  if (!stranger.data) return <Failure error={stranger.error} />;
  const needsKey = !stranger.data.permissions.includes("decide");
  const tenant = chosen ?? (needsKey ? first : "my-team");
  if (!tenant)
    return (
      <Notice tone="note">
        Agents belong to a tenant. <Link href="/settings/tenants">Create the first one.</Link>
      </Notice>
    );
  const { code, docs } = CLIENTS[client] as (typeof CLIENTS)[string];
  return (
    <>
      <fieldset className="segments" aria-label="Kind of agent">
        {Object.keys(CLIENTS).map((name) => (
          <button key={name} type="button" aria-pressed={name === client} onClick={() => setClient(name)}>
            {name}
          </button>
        ))}
      </fieldset>
      {needsKey && (
        <p>
          First put a key of the role <code>gateway</code> into <code>NETHICAL_TOKEN</code>. An administrator creates
          one under <Link href="/settings/keys">Keys</Link>.
        </p>
      )}
      <Snippet label={`Snippet for ${client}`}>{code({ endpoint: location.origin, tenant, needsKey })}</Snippet>
      <a href={docs}>Read the guide</a>
    </>
  );
}

/** Returns the action that shows a connection: one of the snippets' agent, or of an agent that had not acted before. */
function useFirstAction() {
  const { data, error } = useFeed(useTenant());
  const [before, setBefore] = useState<Set<string>>();
  const fresh = (before && data?.decisions.filter(({ id }) => !before.has(id))) ?? [];
  if (data && !before) setBefore(new Set(data.decisions.map(({ id }) => id)));
  // Agents that were at work already must not turn the light green, so each name is looked up once.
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
    <Page title="Connect" lead="Have an agent ask before it acts.">
      <Card title="1. Send an action">
        <Snippets />
      </Card>
      <Card title="2. See it arrive">
        <Failure error={error} />
        {first ? (
          <Notice tone="good">
            <strong>Connected.</strong> <Text>{`${first.agent} asked for ${first.name}`}</Text>:{" "}
            <Badge>{first.verdict}</Badge> <Link href={`/decisions/${first.id}`}>See the decision</Link>
          </Notice>
        ) : (
          <Notice tone="plain">Waiting for the first action of a new agent…</Notice>
        )}
      </Card>
    </Page>
  );
}
