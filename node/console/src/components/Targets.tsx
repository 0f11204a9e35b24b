// Approved targets: the button that creates them from an approval, and the list in which they are revoked and in which
// the proposals of observe mode are accepted.
import { useState } from "react";
import { Link } from "wouter";
import { api, ok, type Schemas, usePages } from "../api/client";
import { address } from "../lib/address";
import { useCaller, useMay, useTenant } from "../lib/caller";
import { count } from "../lib/format";
import { ChangeButton, Input, Select, submitted, type Values } from "./Form";
import { HarmBanner } from "./Harms";
import { Card, Notice } from "./Layout";
import { Failure, Incomplete, isComplete, Loaded, More } from "./Loaded";
import { Table } from "./Table";
import { Text } from "./Text";
import { Relative } from "./Time";

type Target = Schemas["Target"];
type Scope = Schemas["TargetScope"];
type Row = Schemas["ApprovedTarget"];

const LIFETIMES = [
  ["0", "In 90 days for addresses, otherwise in 30 days"],
  ["86400", "In 1 day"],
  ["604800", "In 1 week"],
  ["2592000", "In 30 days"],
  ["7776000", "In 90 days"],
] as const;

export const isAddress = ({ danger }: Target) => danger === "address";

/** Formats targets as in `/srv/shop/.env (reads secrets) for agent coder in /srv/shop`. */
export function describeTargets(targets: Target[], { agent, user, is_user_unverified, workspace }: Scope): string {
  const describeOne = (target: Target) =>
    isAddress(target)
      ? `${target.object} in ${target.usage}`
      : `${target.object} (${target.danger.replaceAll("_", " ")})`;
  const unnamed = workspace ? "" : " and its unnamed users with the same context";
  const owner = user ? ` and ${is_user_unverified ? "unverified user" : "user"} ${user}` : unnamed;
  return `${targets.map(describeOne).join(", ")} for agent ${agent}${owner}${workspace ? ` in ${workspace}` : ""}`;
}

function describe({ target, scope, body_state }: Row): string {
  return target && scope ? describeTargets([target], scope) : `(the audit record is ${body_state})`;
}

/** Lists what may differ between the approved call and the later calls that the targets cover. */
export function MayVary({ targets }: { targets: Target[] }) {
  const phrases = [...new Set(targets.flatMap((target) => target.may_vary ?? []))];
  if (phrases.length === 0) return <span className="may-vary">Only this exact call.</span>;
  return (
    <span className="may-vary">
      <strong>May vary:</strong> <Text>{phrases.join("; ")}</Text>.
    </span>
  );
}

function TargetList({ rows, errors }: { rows: Row[]; errors?: Map<string, Error> }) {
  return (
    <ul className="list batch">
      {rows.map((row) => (
        <li key={row.id}>
          <Text>{describe(row)}</Text>
          {row.target && <MayVary targets={[row.target]} />}
          <Failure error={errors?.get(row.id)} />
        </li>
      ))}
    </ul>
  );
}

/** Shows the targets that the user has just approved. */
export function Remembered({ rows }: { rows: Row[] }) {
  return (
    <Notice tone="good">
      These targets need no further approval. An operator can revoke them on the Approvals page.
      <ul>
        {rows.map((row) => (
          <li key={row.id}>
            <Text>{describe(row)}</Text>, expires <Relative at={row.expires_at_ns} />
            {row.target && <MayVary targets={[row.target]} />}
          </li>
        ))}
      </ul>
    </Notice>
  );
}

function LifetimeAndReason() {
  return (
    <>
      <Select label="Expires" name="ttl_s" options={LIFETIMES} />
      <Input label="Reason for approving (optional)" name="reason" maxLength={256} />
    </>
  );
}

function requestOf(approver: string, values: Values): Schemas["ApproveTargetsRequest"] {
  return { approver, reason: values("reason"), ttl_s: Number(values("ttl_s")) };
}

export function AlwaysAllowButton({ approval, scope }: { approval: Schemas["ApprovalView"]; scope: Scope }) {
  const { id, summary, targets = [] } = approval;
  const { name } = useCaller();
  async function approve(values: Values) {
    const request = { params: { path: { decision_id: id } }, body: requestOf(name, values) };
    return <Remembered rows={(await ok(api.POST("/v1/approvals/{decision_id}/grant", request))).targets} />;
  }
  return (
    <ChangeButton label="Always allow" title="Always allow" confirm="Approve targets" change={approve}>
      <HarmBanner summary={summary} />
      <p>These targets will no longer need approval, in any session.</p>
      <ul className="list">
        {targets.map((target, at) => (
          <li key={at}>
            <Text>{describeTargets([target], scope)}</Text>
            <MayVary targets={[target]} />
          </li>
        ))}
      </ul>
      <LifetimeAndReason />
    </ChangeButton>
  );
}

/** Applies a change to each row, even after a failure, and returns the result to show. `done` is a past participle. */
async function changeEach(rows: Row[], done: string, change: (path: { id: string }) => Promise<unknown>) {
  const errors = new Map<string, Error>();
  for (const { id } of rows) await change({ id }).catch((error: Error) => errors.set(id, error));
  return (
    <>
      <Notice tone={errors.size > 0 ? "warn" : "good"}>
        {done} {rows.length - errors.size} of {count(rows.length, "target")}.
      </Notice>
      {errors.size > 0 && <TargetList rows={rows.filter(({ id }) => errors.has(id))} errors={errors} />}
    </>
  );
}

function AcceptButton({ rows }: { rows: Row[] }) {
  const { name } = useCaller();
  const accept = (values: Values) =>
    changeEach(rows, "Accepted", (path) =>
      ok(api.POST("/v1/approved-targets/{id}/accept", { params: { path }, body: requestOf(name, values) })),
    );
  return (
    <ChangeButton label={`Accept ${rows.length}`} title="Accept targets" confirm="Accept now" change={accept}>
      <p>These targets will no longer need approval. An attacker's address is proposed like any other.</p>
      <TargetList rows={rows} />
      <LifetimeAndReason />
    </ChangeButton>
  );
}

function RevokeButton({ rows, areProposed }: { rows: Row[]; areProposed: boolean }) {
  const [verb, done] = areProposed ? ["Dismiss", "Dismissed"] : ["Revoke", "Revoked"];
  const revoke = () =>
    changeEach(rows, done, (path) => ok(api.DELETE("/v1/approved-targets/{id}", { params: { path } })));
  return (
    <ChangeButton label={`${verb} ${rows.length}`} title={`${verb} targets`} confirm={`${verb} now`} change={revoke}>
      <p>Actions with these targets will need approval.</p>
      <TargetList rows={rows} />
    </ChangeButton>
  );
}

type Filter = { tenant?: string; agent?: string; user?: string; proposed: boolean };

export function TargetsCard() {
  const tenant = useTenant();
  const [entered, setEntered] = useState<Filter>({ proposed: false });
  const search = submitted((values) =>
    setEntered({
      proposed: values("show") === "Proposed",
      agent: values("agent") || undefined,
      user: values("user") || undefined,
    }),
  );
  // Names can only be searched within a tenant.
  const filter = tenant ? { ...entered, tenant } : { proposed: entered.proposed };
  return (
    <Card title="Approved targets">
      <form className="form-grid filters" aria-label="Target filters" onSubmit={search}>
        <Select label="Show" name="show" options={["Approved", "Proposed"]} />
        {tenant && <Input label="For agent" name="agent" />}
        {tenant && <Input label="For user" name="user" />}
        <div className="row">
          <button type="submit">Search</button>
        </div>
      </form>
      <Targets key={JSON.stringify(filter)} filter={filter} />
    </Card>
  );
}

/** There is no way to select all rows, so that a person looks at each proposal that they accept. */
function Targets({ filter }: { filter: Filter }) {
  const { tenant, proposed } = filter;
  const [mayRevoke, mayAccept] = [useMay("approve"), useMay("grant") && proposed];
  const [selected, setSelected] = useState<string[]>([]);
  const read = (cursor?: string) => ok(api.GET("/v1/approved-targets", { params: { query: { ...filter, cursor } } }));
  const targets = usePages(["targets", filter], read, (page) => page.cursor, 30_000);
  const toggle = (id: string) =>
    setSelected(selected.includes(id) ? selected.filter((other) => other !== id) : [...selected, id]);
  const checkbox = (row: Row) => (
    <input
      type="checkbox"
      aria-label={`Select target ${row.id}`}
      checked={selected.includes(row.id)}
      onChange={() => toggle(row.id)}
    />
  );

  return (
    <Loaded from={targets}>
      {({ pages }) => {
        const rows = pages.flatMap((page) => page.targets);
        const chosen = rows.filter(({ id }) => selected.includes(id));
        return (
          <>
            <Incomplete of={pages} />
            <Table
              rows={rows}
              rowKey={({ id }) => id}
              isComplete={isComplete(...pages)}
              empty={proposed ? "No proposed targets. Only observe mode proposes targets." : "No approved targets."}
              columns={[
                mayRevoke && { title: "Select", kind: "tight", cell: checkbox },
                {
                  title: "Target",
                  kind: "wide",
                  cell: (row) => (
                    <>
                      <Link href={address(`/decisions/${row.decision}`, { tenant })}>
                        <Text>{describe(row)}</Text>
                      </Link>
                      {row.target && <MayVary targets={[row.target]} />}
                    </>
                  ),
                },
                !tenant && { title: "Tenant", cell: (row) => <Text>{row.tenant}</Text> },
                proposed && { title: "Actions", kind: "number", cell: (row) => row.count },
                !proposed && { title: "Approved by", cell: (row) => <Text>{row.approver ?? ""}</Text> },
                { title: "Expires", kind: "tight", cell: (row) => <Relative at={row.expires_at_ns} /> },
              ]}
            />
            <More of={targets} />
            {chosen.length > 0 && (
              <div className="row">
                <RevokeButton rows={chosen} areProposed={proposed} />
                {mayAccept && <AcceptButton rows={chosen} />}
              </div>
            )}
          </>
        );
      }}
    </Loaded>
  );
}
