// Single sign-on (SSO) settings: the trusted OIDC identity providers, and the grants that map token claims to roles.
import { ArrowUp } from "lucide-react";
import { useRef, useState } from "react";
import { api, ok, type Schemas, useRead } from "../../api/client";
import { Badge } from "../../components/Badge";
import { ChangeButton, Input, listOf, Select, TextArea, unacknowledged, type Values } from "../../components/Form";
import { Card, Notice, Snippet } from "../../components/Layout";
import { Loaded } from "../../components/Loaded";
import { Table } from "../../components/Table";
import { Text } from "../../components/Text";
import { useCaller } from "../../lib/caller";
import { count } from "../../lib/format";
import { Checkbox, Revoked, ROLES, roleName } from "./shared";

type Issuer = Schemas["IssuerView"];
type Grant = Schemas["Grant"];

const REDIRECT_URI = `${location.origin}/login/callback`;

function linesOf(claims: Grant["if"] = {}): string[] {
  return Object.entries(claims).map(([claim, value]) => `${claim}=${value}`);
}

function claimsOf(text: string): Grant["if"] {
  const pairs = text
    .split("\n")
    .filter((line) => line.trim())
    .map((line) => {
      const at = line.indexOf("=");
      if (at < 1) throw new Error(`Invalid condition "${line.trim()}". Use claim=value, such as groups=platform`);
      return [line.slice(0, at).trim(), line.slice(at + 1).trim()] as const;
    });
  if (new Map(pairs).size < pairs.length)
    throw new Error("A claim can appear only once in a grant. Add a separate grant for each value");
  return Object.fromEntries(pairs);
}

/** Parses a comma-separated field. If it was not edited, the old list is kept, because an item may contain a comma. */
function listFrom(text: string, old: string[] = []): string[] {
  return text === old.join(", ") ? old : listOf(text);
}

/** Builds a grant from the form fields whose names start with the index `at`, such as `0.role`. */
function grantOf(values: Values, at: number, old: Grant | undefined): Grant {
  const field = (name: string) => values(`${at}.${name}`).replaceAll("\r", "");
  return {
    if: old && field("if") === linesOf(old.if).join("\n").trim() ? old.if : claimsOf(field("if")),
    role: (field("role") || undefined) as Grant["role"],
    tenant: field("tenant"),
    agents: listFrom(field("agents"), old?.agents),
    groups: listFrom(field("groups"), old?.groups),
  };
}

/** Saves an identity provider. The request replaces all settings, so those not in the form are resent unchanged. */
async function put(values: Values, data: FormData, old?: Issuer) {
  const name = old?.name ?? values("name");
  if (!old && (await ok(api.GET("/v1/issuers"))).issuers.some((issuer) => issuer.name === name))
    throw new Error("An identity provider with this name already exists");
  const { keys: _keys, problem: _problem, ...kept } = old ?? {};
  const grants = data
    .getAll("grant")
    .map(Number)
    .map((at) => grantOf(values, at, old?.grants?.[at]));
  const body = {
    ...kept,
    url: values("url"),
    audience: listFrom(values("audience"), old?.audience),
    client_id: values("client_id"),
    name_claim: values("name_claim"),
    grants,
  };
  return unacknowledged(await ok(api.PUT("/v1/issuers/{name}", { params: { path: { name } }, body })));
}

export function Issuers() {
  const issuers = useRead(["issuers"], () => ok(api.GET("/v1/issuers")));
  const button = (
    <ChangeButton label="Add provider" className="primary" title="Add an identity provider" confirm="Add" change={put}>
      <IssuerFields />
    </ChangeButton>
  );
  return (
    <>
      <Card title="Identity providers" actions={button}>
        <p className="muted">
          With single sign-on (SSO), people and workloads authenticate through your OpenID Connect (OIDC) provider
          instead of using API keys.
        </p>
        <Loaded from={issuers}>
          {({ issuers }) => (
            <Table
              rows={issuers}
              rowKey={(issuer) => issuer.name ?? ""}
              empty="No identity providers yet. Add one to enable single sign-on."
              columns={[
                {
                  title: "Provider",
                  cell: ({ name, url, client_id }) => (
                    <>
                      <strong>
                        <Text>{name}</Text>
                      </strong>
                      <small>
                        <Text>{url}</Text>
                      </small>
                      <small>{client_id ? "Login enabled" : "Tokens only, no login"}</small>
                    </>
                  ),
                },
                { title: "Signing keys", cell: (issuer) => <KeyState {...issuer} /> },
                {
                  title: "Grants",
                  cell: ({ grants = [] }) =>
                    grants.length > 0 ? (
                      <pre className="grants">
                        <Text>{grants.map(describe).join("\n")}</Text>
                      </pre>
                    ) : (
                      "None (all tokens are rejected)"
                    ),
                },
                { title: "Actions", kind: "actions", cell: (issuer) => <Buttons issuer={issuer} /> },
              ]}
            />
          )}
        </Loaded>
      </Card>
      <Card title="Redirect URI">
        <p className="muted">
          To enable console login, register a public client with PKCE at your identity provider, using this redirect
          URI.
        </p>
        <Snippet label="Redirect URI to register">{REDIRECT_URI}</Snippet>
      </Card>
    </>
  );
}

function describe({ if: claims, role, tenant, agents, groups }: Grant, at: number): string {
  const rights = [
    role ? roleName(role) : "rejected",
    tenant && `of ${tenant}`,
    agents?.length && `for ${agents.join(", ")}`,
    groups?.length && `in ${groups.join(", ")}`,
  ];
  return `${at + 1}. ${linesOf(claims).join(" and ") || "any token"} → ${rights.filter(Boolean).join(" ")}`;
}

function KeyState({ keys, problem }: Issuer) {
  return (
    <>
      {keys > 0 ? (
        <Badge tone={problem ? "warn" : "good"}>{`${count(keys, "key")} loaded`}</Badge>
      ) : (
        <Badge tone={problem ? "bad" : "warn"}>{problem ? "fetch failed" : "not fetched yet"}</Badge>
      )}
      {problem && (
        <small className="issuer-problem">
          <Text>{problem}</Text>
        </small>
      )}
    </>
  );
}

function Buttons({ issuer }: { issuer: Issuer }) {
  const name = issuer.name ?? "";
  const warning = useCaller().issuer === name && (
    <Notice tone="warn">You are logged in through this provider, so this change could lock you out.</Notice>
  );
  async function remove(values: Values) {
    const answer = await ok(
      api.DELETE("/v1/issuers/{name}", {
        params: { path: { name }, query: { keep_children: !!values("keep_children") } },
      }),
    );
    return <Revoked answer={answer}>The provider was removed. Its tokens are no longer accepted.</Revoked>;
  }
  return (
    <>
      <ChangeButton
        label="Edit"
        className="small"
        title={`Edit provider ${name}`}
        confirm="Save"
        change={(values, data) => put(values, data, issuer)}
      >
        {warning}
        <IssuerFields issuer={issuer} />
      </ChangeButton>
      <ChangeButton
        label="Remove"
        className="small"
        title={`Remove provider ${name}`}
        confirm="Remove now"
        isDangerous
        change={remove}
      >
        <p>
          Tokens from this provider will stop working immediately. All API keys that were created with those tokens will
          also be revoked.
        </p>
        {warning || <Checkbox name="keep_children">Keep those API keys</Checkbox>}
      </ChangeButton>
    </>
  );
}

function IssuerFields({ issuer }: { issuer?: Issuer }) {
  return (
    <>
      {!issuer && (
        <Input
          label="Name"
          name="name"
          required
          placeholder="corp"
          hint="A short name. Audit records use it as a prefix for user names, as in corp:ann."
        />
      )}
      <Input
        label="Issuer URL"
        name="url"
        type="url"
        required
        placeholder="https://login.example.org"
        defaultValue={issuer?.url}
        hint="Must exactly match the iss claim in the provider's tokens."
      />
      <Input
        label="Audiences"
        name="audience"
        required
        defaultValue={issuer?.audience.join(", ") ?? "nethical"}
        hint="A token's aud claim must match one of these values. Separate them with commas."
      />
      <Input
        label="Client ID"
        name="client_id"
        defaultValue={issuer?.client_id}
        hint={`Required for login. Register this redirect URI for the client: ${REDIRECT_URI}`}
      />
      <Input
        label="Username claim"
        name="name_claim"
        placeholder="sub"
        defaultValue={issuer?.name_claim}
        hint="Use a claim that users cannot change themselves."
      />
      <Grants grants={issuer?.grants ?? []} isNew={!issuer} />
    </>
  );
}

/**
 * Edits the ordered list of grants. Each existing grant keeps its original index in the field names, and new grants get
 * the following indexes. The hidden `grant` fields submit the indexes in their current order.
 */
function Grants({ grants, isNew }: { grants: Grant[]; isNew: boolean }) {
  const [order, setOrder] = useState(isNew ? [0] : [...grants.keys()]);
  const [next, add] = [useRef(order.length), useRef<HTMLButtonElement>(null)];
  function remove(position: number) {
    setOrder(order.toSpliced(position, 1));
    add.current?.focus();
  }
  return (
    <>
      <div>
        <h3>Grants</h3>
        <small>
          The first grant that matches a token determines its role. A token that matches no grant is rejected.
        </small>
      </div>
      {order.map((at, position) => (
        <fieldset key={at} className="grant">
          <legend>Grant {position + 1}</legend>
          <input type="hidden" name="grant" value={at} />
          <GrantFields at={at} grant={grants[at]} />
          <div className="row end">
            {position > 0 && (
              <button
                type="button"
                className="small"
                onClick={() => setOrder(order.toSpliced(position, 1).toSpliced(position - 1, 0, at))}
              >
                <ArrowUp aria-hidden size={15} />
                Move up
              </button>
            )}
            <button type="button" className="small" onClick={() => remove(position)}>
              Remove grant
            </button>
          </div>
        </fieldset>
      ))}
      <button type="button" ref={add} onClick={() => setOrder([...order, next.current++])}>
        Add grant
      </button>
    </>
  );
}

function GrantFields({ at, grant }: { at: number; grant: Grant | undefined }) {
  const [role, setRole] = useState<string>(grant ? (grant.role ?? "") : "auditor");
  const requestsDecisions = role === "agent" || role === "gateway";
  const approves = role === "approver" || role === "operator" || role === "tenant_admin" || role === "cluster_admin";
  const isRoleUnchanged = role === grant?.role;
  return (
    <>
      <TextArea
        label="Required claims"
        name={`${at}.if`}
        rows={2}
        required={!grant}
        placeholder="groups=platform"
        defaultValue={linesOf(grant?.if).join("\n")}
        hint="Enter one claim=value per line. All lines must match. Use * as a wildcard."
      />
      <Select
        label="Role"
        name={`${at}.role`}
        value={role}
        options={[...ROLES, ["", "None: reject the token"]]}
        onChange={(event) => setRole(event.target.value)}
      />
      {role && role !== "cluster_admin" && (
        <Input
          label="Tenant"
          name={`${at}.tenant`}
          required={role === "agent" || role === "tenant_admin"}
          defaultValue={grant?.tenant}
          hint="A tenant name, or {claim} to read it from the token. Leave empty for all tenants."
        />
      )}
      {(requestsDecisions || (isRoleUnchanged && !!grant.agents?.length)) && (
        <Input
          label="Agents"
          name={`${at}.agents`}
          defaultValue={grant?.agents?.join(", ")}
          hint="Comma-separated agent names, or {claim}. Leave empty for all agents."
        />
      )}
      {(approves || (isRoleUnchanged && !!grant.groups?.length)) && (
        <Input
          label="Approver groups"
          name={`${at}.groups`}
          defaultValue={grant?.groups?.join(", ")}
          hint="Optional. Comma-separated group names, or {claim}."
        />
      )}
    </>
  );
}
