// The identity providers whose tokens count, and the roles that their tokens give.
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
      if (at < 1) throw new Error(`Write "${line.trim()}" as claim=value, such as groups=platform`);
      return [line.slice(0, at).trim(), line.slice(at + 1).trim()] as const;
    });
  if (new Map(pairs).size < pairs.length)
    throw new Error("A grant can name each claim once. Add a grant for each further value");
  return Object.fromEntries(pairs);
}

/** Reads a list from its field. An untouched one stays as it was, even if an item has a comma. */
function listFrom(text: string, old: string[] = []): string[] {
  return text === old.join(", ") ? old : listOf(text);
}

/** Reads the fields of a grant, whose names begin with its number. */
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

/** A declaration replaces the old one whole, so what the form does not show is sent back as it was. */
async function put(values: Values, data: FormData, old?: Issuer) {
  const name = old?.name ?? values("name");
  if (!old && (await ok(api.GET("/v1/issuers"))).issuers.some((issuer) => issuer.name === name))
    throw new Error("An issuer of this name exists");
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
    <ChangeButton label="Add issuer" className="primary" title="Add an issuer" confirm="Add" change={put}>
      <IssuerFields />
    </ChangeButton>
  );
  return (
    <>
      <Card title="Issuers" actions={button}>
        <p className="muted">
          Let people and workloads in with your identity provider (OpenID Connect), so that they need no key.
        </p>
        <Loaded from={issuers}>
          {({ issuers }) => (
            <Table
              rows={issuers}
              rowKey={(issuer) => issuer.name ?? ""}
              empty="There is no issuer yet, so everybody needs a key."
              columns={[
                {
                  title: "Issuer",
                  cell: ({ name, url, client_id }) => (
                    <>
                      <strong>
                        <Text>{name}</Text>
                      </strong>
                      <small>
                        <Text>{url}</Text>
                      </small>
                      <small>{client_id ? "People can log in" : "Tokens only, no login"}</small>
                    </>
                  ),
                },
                { title: "Its keys", cell: (issuer) => <KeyState {...issuer} /> },
                {
                  title: "Grants",
                  cell: ({ grants = [] }) =>
                    grants.length > 0 ? (
                      <pre className="grants">
                        <Text>{grants.map(describe).join("\n")}</Text>
                      </pre>
                    ) : (
                      "None, so all are refused"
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
          For logins to this console, register a public client with PKCE at the issuer, and give it this address.
        </p>
        <Snippet label="The address to register">{REDIRECT_URI}</Snippet>
      </Card>
    </>
  );
}

function describe({ if: claims, role, tenant, agents, groups }: Grant, at: number): string {
  const rights = [
    role ? roleName(role) : "refused",
    tenant && `of ${tenant}`,
    agents?.length && `for ${agents.join(", ")}`,
    groups?.length && `in ${groups.join(", ")}`,
  ];
  return `${at + 1}. ${linesOf(claims).join(" and ") || "anybody"} → ${rights.filter(Boolean).join(" ")}`;
}

function KeyState({ keys, problem }: Issuer) {
  return (
    <>
      {keys > 0 ? (
        <Badge tone={problem ? "warn" : "good"}>{`${count(keys, "key")} known`}</Badge>
      ) : (
        <Badge tone={problem ? "bad" : "warn"}>{problem ? "cannot be fetched" : "not fetched yet"}</Badge>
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
    <Notice tone="warn">You are logged in through this issuer, and can lock yourself out.</Notice>
  );
  async function remove(values: Values) {
    const answer = await ok(
      api.DELETE("/v1/issuers/{name}", {
        params: { path: { name }, query: { keep_children: !!values("keep_children") } },
      }),
    );
    return <Revoked answer={answer}>Removed. No node admits its tokens any more.</Revoked>;
  }
  return (
    <>
      <ChangeButton
        label="Edit"
        className="small"
        title={`Edit issuer ${name}`}
        confirm="Save"
        change={(values, data) => put(values, data, issuer)}
      >
        {warning}
        <IssuerFields issuer={issuer} />
      </ChangeButton>
      <ChangeButton
        label="Remove"
        className="small"
        title={`Remove issuer ${name}`}
        confirm="Remove now"
        isDangerous
        change={remove}
      >
        <p>Its tokens stop working at once. All keys that their bearers created are revoked too.</p>
        {warning || <Checkbox name="keep_children">Keep those keys</Checkbox>}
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
          hint="A short name. Records show it before the names of its people."
        />
      )}
      <Input
        label="Address"
        name="url"
        type="url"
        required
        placeholder="https://login.example.org"
        defaultValue={issuer?.url}
        hint="Exactly as its tokens have it in the claim iss."
      />
      <Input
        label="Audiences"
        name="audience"
        required
        defaultValue={issuer?.audience.join(", ") ?? "nethical"}
        hint="A token must be meant for one of them. Put commas between several."
      />
      <Input
        label="Client id"
        name="client_id"
        defaultValue={issuer?.client_id}
        hint={`Needed for people to log in. Its redirect URI is ${REDIRECT_URI}`}
      />
      <Input
        label="Claim that names a person"
        name="name_claim"
        placeholder="sub"
        defaultValue={issuer?.name_claim}
        hint="Choose one that people cannot change themselves."
      />
      <Grants grants={issuer?.grants ?? []} isNew={!issuer} />
    </>
  );
}

/** Grants are numbered as they were; new ones get the numbers after them. The hidden fields `grant` have their order. */
function Grants({ grants, isNew }: { grants: Grant[]; isNew: boolean }) {
  const [order, setOrder] = useState(isNew ? [0] : [...grants.keys()]);
  const [next, add] = [useRef(order.length), useRef<HTMLButtonElement>(null)];
  function remove(place: number) {
    setOrder(order.toSpliced(place, 1));
    add.current?.focus();
  }
  return (
    <>
      <div>
        <h3>Grants</h3>
        <small>The first grant that fits a token gives its role. A token that fits none is refused.</small>
      </div>
      {order.map((at, place) => (
        <fieldset key={at} className="grant">
          <legend>Grant {place + 1}</legend>
          <input type="hidden" name="grant" value={at} />
          <GrantFields at={at} grant={grants[at]} />
          <div className="row end">
            {place > 0 && (
              <button
                type="button"
                className="small"
                onClick={() => setOrder(order.toSpliced(place, 1).toSpliced(place - 1, 0, at))}
              >
                <ArrowUp aria-hidden size={15} />
                Move up
              </button>
            )}
            <button type="button" className="small" onClick={() => remove(place)}>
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
  const asks = role === "agent" || role === "gateway";
  const approves = role === "operator" || role === "tenant_admin";
  const isAsBefore = role === grant?.role;
  return (
    <>
      <TextArea
        label="If the token has"
        name={`${at}.if`}
        rows={2}
        required={!grant}
        placeholder="groups=platform"
        defaultValue={linesOf(grant?.if).join("\n")}
        hint="One claim=value a line, and all must fit. * stands for any text."
      />
      <Select
        label="Role"
        name={`${at}.role`}
        value={role}
        options={[...ROLES, ["", "None: refuse the token"]]}
        onChange={(event) => setRole(event.target.value)}
      />
      {role && role !== "cluster_admin" && (
        <Input
          label="Tenant"
          name={`${at}.tenant`}
          required={role === "agent" || role === "tenant_admin"}
          defaultValue={grant?.tenant}
          hint="A name, or {claim} to take it from the token. Empty for all tenants."
        />
      )}
      {(asks || (isAsBefore && !!grant.agents?.length)) && (
        <Input
          label="Agents"
          name={`${at}.agents`}
          defaultValue={grant?.agents?.join(", ")}
          hint="Names with commas between them, or {claim}. Empty for all."
        />
      )}
      {(approves || (isAsBefore && !!grant.groups?.length)) && (
        <Input
          label="Groups of approvers"
          name={`${at}.groups`}
          defaultValue={grant?.groups?.join(", ")}
          hint="Optional. Names with commas between them, or {claim}."
        />
      )}
    </>
  );
}
