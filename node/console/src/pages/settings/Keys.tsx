// The keys with which programs and people reach the cluster. A key is shown once, when it is made.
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
  ["86400", "In a day"],
  ["2592000", "In 30 days"],
  ["7776000", "In 90 days"],
  ["31536000", "In a year"],
] as const;
const OVERLAPS = [
  ["3600", "In an hour"],
  ["86400", "In a day"],
  ["604800", "In a week"],
  ["0", "At once"],
] as const;

function shownOnce({ key, ack }: Schemas["NewKey"]) {
  return (
    <>
      <Notice tone="warn">Copy the key now. Nobody can see it again.</Notice>
      <Snippet label="The new key">{key ?? ""}</Snippet>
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
    <ChangeButton label="Create key" className="primary" title="Create a key" confirm="Create" change={create}>
      <KeyFields />
    </ChangeButton>
  );
  return (
    <Card title="Keys" actions={button}>
      <p className="muted">
        A key lets a program or a person in, with one role. Give each their own, so that the audit trail tells them
        apart.
      </p>
      <Loaded from={keys}>
        {({ credentials }) => (
          <Table
            rows={credentials}
            rowKey={(key) => key.id}
            empty={tenant ? "This tenant has no key." : "There is no key yet."}
            columns={[
              {
                title: "Name",
                cell: (key) => (
                  <>
                    <strong>
                      <Text>{key.name}</Text>
                    </strong>{" "}
                    {key.id === credential && <Badge tone="note">yours</Badge>}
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
                      by <Text>{credentials.find(({ id }) => id === key.by)?.name ?? key.by}</Text>
                    </small>
                  </>
                ),
              },
              {
                title: "Ends",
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
      <Input label="Name" name="name" required hint="The program or person that will use it." />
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
          hint={`Names with commas between them; * stands for any text.${role === "gateway" ? " Empty for all." : ""}`}
        />
      )}
      {(role === "operator" || role === "tenant_admin") && (
        <Input
          label="Groups of approvers"
          name="groups"
          hint="Optional. For rules that leave approvals to a group, such as finance."
        />
      )}
      <Select label="Ends" name="ttl_s" options={LIFETIMES} />
    </>
  );
}

function RotateButton({ of: { id, name } }: { of: Key }) {
  // The end of the caller's own key would log them out before they have copied the new one.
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
      title={`Rotate the key of ${name}`}
      confirm="Make a new key"
      change={rotate}
    >
      <p>A new key with the same rights takes its place. If the key was stolen, revoke it instead.</p>
      <Select
        label="The old key ends"
        name="overlap_s"
        options={OVERLAPS.filter(([seconds]) => !isOwn || seconds !== "0")}
      />
    </ChangeButton>
  );
}

/** The keys that a key created, and theirs in turn. */
function descendants(id: string, keys: Key[]): Key[] {
  const ids = new Set([id]);
  for (const parent of ids) for (const key of keys) if (key.by === parent) ids.add(key.id);
  return keys.filter((key) => key.id !== id && ids.has(key.id));
}

function RevokeButton({ of: { id, name }, among }: { of: Key; among: Key[] }) {
  const [{ credential }, children] = [useCaller(), descendants(id, among)];
  const takesOwn = id === credential || children.some((key) => key.id === credential);
  async function revoke(values: Values) {
    const answer = await ok(
      api.DELETE("/v1/keys/{id}", { params: { path: { id }, query: { keep_children: !!values("keep_children") } } }),
    );
    return <Revoked answer={answer}>Revoked. No node admits the key any more.</Revoked>;
  }
  return (
    <ChangeButton
      label="Revoke"
      className="small"
      title={`Revoke the key of ${name}`}
      confirm="Revoke now"
      isDangerous
      change={revoke}
    >
      <p>
        It stops working at once and for good. So do all keys that were created with it or with a key that it replaced,
        and theirs in turn{children.length > 0 ? ". Among them:" : "."}
      </p>
      {children.length > 0 && <KeyNames keys={children} />}
      {takesOwn ? (
        <Notice tone="warn">This ends the key with which you are logged in.</Notice>
      ) : (
        <Checkbox name="keep_children">Keep those keys: this one was not stolen</Checkbox>
      )}
    </ChangeButton>
  );
}
