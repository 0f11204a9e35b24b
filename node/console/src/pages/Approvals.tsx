// The list of approval requests, with a tab for each state, and the list of always-allow grants.
import type { Schemas } from "../api/client";
import { type Action, useApprovals } from "../api/reads";
import { ActionCell, AgentLink, withoutPrefix } from "../components/Entries";
import { GrantsCard } from "../components/Grants";
import { Card, Page, Tabs } from "../components/Layout";
import { Incomplete, isComplete, Loaded, More } from "../components/Loaded";
import { Table } from "../components/Table";
import { Text } from "../components/Text";
import { Relative } from "../components/Time";
import { address, useParam } from "../lib/address";
import { useTenant } from "../lib/caller";

const STATES: [Schemas["ApprovalState"], string][] = [
  ["pending", "Pending"],
  ["approved", "Approved"],
  ["used", "Used"],
  ["denied", "Rejected"],
  ["expired", "Expired"],
  ["closed", "Closed"],
];

export function Approvals() {
  const [tenant, [given]] = [useTenant(), useParam("state")];
  const [state, label] = STATES.find(([state]) => state === given) ?? (["pending", "Pending"] as const);
  const [approvals, isPending] = [useApprovals(tenant, state), state === "pending"];
  const order = (one: Schemas["ApprovalView"], other: Schemas["ApprovalView"]) =>
    isPending ? one.expires_at_ns - other.expires_at_ns : other.opened_at_ns - one.opened_at_ns;
  return (
    <Page title="Approvals" lead="Actions that a person must approve before the agent can run them.">
      <Tabs
        label="Approval status"
        tabs={STATES.map(([one, label]) => ({
          label,
          href: address("/approvals", { tenant, state: one }),
          isCurrent: one === state,
        }))}
      />
      <Card title={label}>
        <Loaded from={approvals}>
          {({ pages }) => (
            <>
              <Incomplete of={pages} />
              <Table
                rows={pages.flatMap((page) => page.approvals).sort(order)}
                rowKey={({ id }) => id}
                isComplete={isComplete(...pages)}
                empty={isPending ? "No pending approvals." : "No recent approvals with this status."}
                columns={[
                  {
                    title: "Action",
                    kind: "wide",
                    cell: ({ id, action, summary }) => (
                      <ActionCell
                        href={address(`/approvals/${id}`, { tenant })}
                        kind={(action as unknown as Action | null)?.kind}
                        name={(action as unknown as Action | null)?.name}
                        summary={summary}
                      />
                    ),
                  },
                  { title: "Agent", kind: "fifth", cell: (approval) => <AgentLink {...approval} /> },
                  isPending && {
                    title: "Reason",
                    cell: ({ reasons }) => (
                      <small className="name">
                        <Text>{withoutPrefix(reasons[0]?.detail ?? "")}</Text>
                      </small>
                    ),
                  },
                  !isPending && { title: "Reviewed by", cell: ({ approver }) => <Text>{approver ?? "–"}</Text> },
                  isPending && {
                    title: "Expires",
                    kind: "tight",
                    cell: (approval) => <Relative at={approval.expires_at_ns} />,
                  },
                  !isPending && {
                    title: "Requested",
                    kind: "tight",
                    cell: (approval) => <Relative at={approval.opened_at_ns} />,
                  },
                ]}
              />
              {approvals.hasNextPage && (
                <small>More approvals are available. Sorting applies only to the loaded rows.</small>
              )}
              <More of={approvals} />
            </>
          )}
        </Loaded>
        {!isPending && (
          <small>
            Only recent approvals are listed.{" "}
            <a href={address("/decisions", { tenant, kind: "approval-decided" })}>View the full history.</a>
          </small>
        )}
      </Card>
      <GrantsCard />
    </Page>
  );
}
