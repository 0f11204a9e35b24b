// Always-allow grants: the button that creates one from an approval, and the list in which they are revoked.
import { Link } from "wouter";
import { api, ok, type Schemas, usePages } from "../api/client";
import { address } from "../lib/address";
import { useCaller, useMay, useTenant } from "../lib/caller";
import { ChangeButton, Input, Select, unacknowledged, type Values } from "./Form";
import { Card, Notice } from "./Layout";
import { Loaded, More } from "./Loaded";
import { Table } from "./Table";
import { Text } from "./Text";
import { Relative } from "./Time";

const LIFETIMES = [
  ["2592000", "In 30 days"],
  ["86400", "In 1 day"],
  ["604800", "In 1 week"],
  ["7776000", "In 90 days"],
] as const;

function Scope({ of: { project, is_workspace, user, targets } }: { of: Schemas["GrantScope"] }) {
  return (
    <div>
      {is_workspace ? "All agents in " : "The agent "}
      <Text>{project}</Text>
      {user && <Text>{`, only for user ${user}`}</Text>}:
      <ul>
        {targets.map(({ danger, object, is_exact_call }) => (
          <li key={`${danger} ${object}`}>
            <code>{danger}</code> of <Text>{object}</Text>
            {is_exact_call && " (only the exact call that was approved)"}
          </li>
        ))}
      </ul>
    </div>
  );
}

export function AlwaysAllowButton({ id, scope }: { id: string; scope: Schemas["GrantScope"] }) {
  const { name } = useCaller();
  async function create(values: Values) {
    const body = { approver: name, reason: values("reason"), ttl_s: Number(values("ttl_s")) };
    const { grant, ack } = await ok(
      api.POST("/v1/approvals/{decision_id}/grant", { params: { path: { decision_id: id } }, body }),
    );
    return (
      <>
        <Notice tone="good">Grant {grant.id} was created. You can revoke it on the Approvals page.</Notice>
        {unacknowledged(ack)}
      </>
    );
  }
  return (
    <ChangeButton label="Always allow" title="Always allow" confirm="Create grant" change={create}>
      <p>The following will no longer need approval, in any session.</p>
      <Scope of={scope} />
      <Select label="Expires" name="ttl_s" options={LIFETIMES} />
      <Input label="Reason for the grant (optional)" name="reason" maxLength={256} />
    </ChangeButton>
  );
}

function RevokeButton({ of: { id, scope } }: { of: Schemas["GrantView"] }) {
  async function revoke() {
    const done = await ok(api.DELETE("/v1/grants/{id}", { params: { path: { id } } }));
    if (done.overlapping?.length === 0) return unacknowledged(done);
    return (
      <>
        <Notice tone="warn">
          {done.overlapping
            ? `Some or all of its actions remain allowed by these grants: ${done.overlapping.join(", ")}.`
            : "Other grants may allow the same actions. Check the list."}
        </Notice>
        {unacknowledged(done)}
      </>
    );
  }
  return (
    <ChangeButton label="Revoke" className="small" title={`Revoke grant ${id}`} confirm="Revoke now" change={revoke}>
      <p>The actions that this grant covers will need approval again, unless another grant covers them.</p>
      {scope && <Scope of={scope} />}
    </ChangeButton>
  );
}

export function GrantsCard() {
  const tenant = useTenant();
  const mayRevoke = useMay("hold");
  const read = (cursor?: string) => ok(api.GET("/v1/grants", { params: { query: { tenant, cursor } } }));
  const grants = usePages(["grants", tenant], read, (page) => page.cursor, 30_000);
  return (
    <Card title="Always allowed">
      <Loaded from={grants}>
        {({ pages }) => (
          <>
            <Table
              rows={pages.flatMap((page) => page.grants)}
              rowKey={({ id }) => String(id)}
              empty="No grants. To create one, open an approval and choose Always allow."
              columns={[
                {
                  title: "Grant",
                  kind: "tight",
                  cell: ({ id, approval }) => <Link href={address(`/decisions/${approval}`, { tenant })}>{id}</Link>,
                },
                {
                  title: "Covers",
                  kind: "wide",
                  cell: ({ scope, scope_state }) =>
                    scope ? <Scope of={scope} /> : `Scope ${scope_state}. The grant is still active.`,
                },
                !tenant && { title: "Tenant", cell: (grant) => <Text>{grant.tenant}</Text> },
                { title: "Granted by", cell: ({ approver }) => <Text>{approver}</Text> },
                { title: "Expires", kind: "tight", cell: (grant) => <Relative at={grant.expires_at_ns} /> },
                mayRevoke && { title: "Revoke", kind: "actions", cell: (grant) => <RevokeButton of={grant} /> },
              ]}
            />
            <More of={grants} />
          </>
        )}
      </Loaded>
    </Card>
  );
}
