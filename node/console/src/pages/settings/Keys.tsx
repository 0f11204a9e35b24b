// Settings for creating, rotating and revoking API keys. A key's secret is shown only once, when the key is created.
import { useState } from "react";
import { api, ok, type Schemas, useRead } from "../../api/client";
import { Badge } from "../../components/Badge";
import { ChangeButton, Input, listOf, Select, TenantField, unacknowledged, type Values } from "../../components/Form";
import { Card, Notice, Snippet } from "../../components/Layout";
import { Loaded } from "../../components/Loaded";
import { Table } from "../../components/Table";
import { Text } from "../../components/Text";
import { Relative } from "../../components/Time";
import { useCaller, useTenant } from "../../lib/caller";
import { Checkbox, KeyNames, Revoked, ROLES, roleName, useMayOperate } from "./shared";

type Key = Schemas["KeyView"];

const LIFETIMES = [
  ["0", "Never"],
  ["86400", "In 1 day"],
  ["2592000", "In 30 days"],
  ["7776000", "In 90 days"],
  ["31536000", "In 1 year"],
] as const;
const OVERLAPS = [
  ["3600", "In 1 hour"],
  ["86400", "In 1 day"],
  ["604800", "In 1 week"],
  ["0", "Immediately"],
] as const;

function shownOnce({ key, ack }: Schemas["NewKey"]) {
  return (
    <>
      <Notice tone="warn">Copy the API key now. It will not be shown again.</Notice>
      <Snippet label="New API key">{key ?? ""}</Snippet>
      {unacknowledged(ack)}
    </>
  );
}

async function create(values: Values) {
  const [agents, groups] = [listOf(values("agents")), listOf(values("groups"))];
  const body = {
    name: values("name"),
    role: values("role") as Schemas["Role"],
    tenant: values("tenant"),
    agents,
    groups,
    ttl_s: Number(values("ttl_s")),
  };
  return shownOnce(await ok(api.POST("/v1/keys", { body })));
}

export function Keys() {
  const [tenant, { credential }, mayOperate] = [useTenant(), useCaller(), useMayOperate()];
  const keys = useRead(["keys", tenant], () => ok(api.GET("/v1/keys", { params: { query: { tenant } } })));
  const button = (
    <ChangeButton label="Create API key" className="primary" title="Create an API key" confirm="Create" change={create}>
      <KeyFields />
    </ChangeButton>
  );
  return (
    <Card title="API keys" actions={button}>
      <p className="muted">
        An API key authenticates a program or a person and grants one role. Create a separate key for each caller, so
        that the audit trail shows who did what.
      </p>
      <Loaded from={keys}>
        {({ credentials }) => (
          <Table
            rows={credentials}
            rowKey={(key) => key.id}
            empty={tenant ? "This tenant has no API keys." : "No API keys yet."}
            columns={[
              {
                title: "Name",
                cell: (key) => (
                  <>
                    <strong>
                      <Text>{key.name}</Text>
                    </strong>{" "}
                    {key.id === credential && <Badge tone="note">your key</Badge>}
                    <small>
                      <code>{key.id}</code>
                    </small>
                  </>
                ),
              },
              { title: "Role", cell: (key) => <Rights of={key} /> },
              !tenant && {
                title: "Tenant",
                cell: (key) => (key.tenant ? <Text>{key.tenant}</Text> : <span className="muted">All tenants</span>),
              },
              {
                title: "Created",
                cell: (key) => (
                  <>
                    <Relative at={key.since_ns} />
                    <small>
                      by <Text>{treeOf(credentials).names.get(key.by) ?? key.by}</Text>
                    </small>
                  </>
                ),
              },
              {
                title: "Expires",
                kind: "tight",
                cell: (key) => (key.until_ns ? <Relative at={key.until_ns} /> : "never"),
              },
              {
                title: "Actions",
                kind: "actions",
                cell: (key) =>
                  (mayOperate || key.role !== "cluster_admin") && (
                    <>
                      {!key.certificate && <RotateButton of={key} />}
                      <RevokeButton of={key} among={credentials} />
                    </>
                  ),
              },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Rights({ of: { role, agents, groups, certificate } }: { of: Key }) {
  return (
    <>
      {roleName(role)}
      {agents.length > 0 && (
        <small>
          for <Text>{agents.join(", ")}</Text>
        </small>
      )}
      {!!groups?.length && (
        <small>
          approves for <Text>{groups.join(", ")}</Text>
        </small>
      )}
      {certificate && (
        <small>
          certificate <Text>{certificate}</Text>
        </small>
      )}
    </>
  );
}

function KeyFields() {
  const [[role, setRole], mayOperate] = [useState("gateway"), useMayOperate()];
  return (
    <>
      <Input label="Name" name="name" required hint="The program or person that will use this key." />
      <Select
        label="Role"
        name="role"
        value={role}
        options={ROLES.filter(([role]) => mayOperate || role !== "cluster_admin")}
        onChange={(event) => setRole(event.target.value)}
      />
      {role !== "cluster_admin" && (
        <TenantField all={role === "agent" || role === "tenant_admin" ? undefined : "All tenants"} />
      )}
      {(role === "agent" || role === "gateway") && (
        <Input
          label="Agents"
          name="agents"
          required={role === "agent"}
          hint={`Comma-separated names. Use * as a wildcard.${role === "gateway" ? " Leave empty for all." : ""}`}
        />
      )}
      {(role === "approver" || role === "operator" || role === "tenant_admin" || role === "cluster_admin") && (
        <Input
          label="Approver groups"
          name="groups"
          hint="Optional. Needed when a rule requires approval from a specific group, such as finance."
        />
      )}
      <Select label="Expires" name="ttl_s" options={LIFETIMES} />
    </>
  );
}

function RotateButton({ of: { id, name } }: { of: Key }) {
  // The caller's own key cannot expire immediately, because that would log them out before they copy the new key.
  const isOwn = useCaller().credential === id;
  const rotate = async (values: Values) =>
    shownOnce(
      await ok(
        api.POST("/v1/keys/{id}/rotate", {
          params: { path: { id } },
          body: { overlap_s: Number(values("overlap_s")) },
        }),
      ),
    );
  return (
    <ChangeButton
      label="Rotate"
      className="small"
      title={`Rotate API key ${name}`}
      confirm="Rotate now"
      change={rotate}
    >
      <p>A new key with the same permissions will replace this key. If this key was compromised, revoke it instead.</p>
      <Select
        label="Old key expires"
        name="overlap_s"
        options={OVERLAPS.filter(([seconds]) => !isOwn || seconds !== "0")}
      />
    </ChangeButton>
  );
}

interface KeyTree {
  names: Map<string, string>;
  children: Map<string, Key[]>;
}

const trees = new WeakMap<Key[], KeyTree>();

/** Indexes a list of keys by id and by creator. The result is cached, because every row needs it. */
function treeOf(keys: Key[]): KeyTree {
  const cached = trees.get(keys);
  if (cached) return cached;
  const tree: KeyTree = { names: new Map(), children: new Map() };
  for (const key of keys) {
    const siblings = tree.children.get(key.by) ?? [];
    siblings.push(key);
    tree.children.set(key.by, siblings);
    tree.names.set(key.id, key.name);
  }
  trees.set(keys, tree);
  return tree;
}

/** Returns the API keys that were created with the key `id`, directly or indirectly. */
function descendants(id: string, keys: Key[]): Key[] {
  const { children } = treeOf(keys);
  const found = new Set(children.get(id));
  for (const parent of found) for (const key of children.get(parent.id) ?? []) found.add(key);
  return [...found];
}

function RevokeButton({ of: { id, name }, among }: { of: Key; among: Key[] }) {
  const [{ credential }, children] = [useCaller(), descendants(id, among)];
  const revokesOwnKey = id === credential || children.some((key) => key.id === credential);
  async function revoke(values: Values) {
    const answer = await ok(
      api.DELETE("/v1/keys/{id}", { params: { path: { id }, query: { keep_children: !!values("keep_children") } } }),
    );
    return <Revoked answer={answer}>The API key was revoked and is no longer accepted.</Revoked>;
  }
  return (
    <ChangeButton
      label="Revoke"
      className="small"
      title={`Revoke API key ${name}`}
      confirm="Revoke now"
      isDangerous
      change={revoke}
    >
      <p>
        This key will stop working immediately and permanently. If it was rotated, the new key will also be revoked.
      </p>
      <p>
        Keys that were created with it or with a key that it replaced, directly or indirectly, will be revoked too
        {children.length > 0 ? ". These include:" : "."}
      </p>
      {children.length > 0 && <KeyNames keys={children} />}
      {revokesOwnKey ? (
        <Notice tone="warn">This will revoke the API key that you are logged in with.</Notice>
      ) : (
        <Checkbox name="keep_children">Keep those keys (this key was not compromised)</Checkbox>
      )}
    </ChangeButton>
  );
}
