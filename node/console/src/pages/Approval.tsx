// What exactly would this action do, what came before, and may it go ahead? Notifications link here.
import { Link, useParams } from "wouter";
import { api, exact, ok, type Schemas, useChange, useRead } from "../api/client";
import { type Action, useEntries } from "../api/reads";
import { ActionCard, WhyCard } from "../components/Action";
import { Badge } from "../components/Badge";
import { AgentLink, EntryTable, rowOf, SessionLink } from "../components/Entries";
import { Input, submitted } from "../components/Form";
import { Card, Facts, Notice, Page } from "../components/Layout";
import { Failure, Incomplete, isComplete, Loaded } from "../components/Loaded";
import { Text } from "../components/Text";
import { Relative, Time } from "../components/Time";
import { address } from "../lib/address";
import { useCaller, useMay, useTenant } from "../lib/caller";

type View = Schemas["ApprovalView"];

const ENDS: Record<Schemas["ApprovalState"], string> = {
  pending: "",
  approved: "Approved. The agent may now carry out exactly this action.",
  used: "Approved, and the agent has used the approval.",
  denied: "Denied. The action is refused.",
  expired: "The approval has expired. The agent has to ask again.",
  closed: "The agent's user has dealt with it, and nothing waits any more.",
};

export function Approval() {
  const [{ id = "" }, tenant] = [useParams(), useTenant()];
  const read = () =>
    exact<View>(api.GET("/v1/approvals/{decision_id}", { params: { path: { decision_id: id } }, parseAs: "text" }));
  const approval = useRead(["approval", id], read, { every: 3_000 });
  const action = (approval.data?.action ?? undefined) as Action | undefined;
  return (
    <Page
      title={
        action
          ? `${action.agent} asks to ${action.kind === "observation" ? "read content from" : "run"} ${action.name}`
          : `Approval ${id}`
      }
      back={{ label: "Approvals", href: address("/approvals", { tenant }) }}
    >
      <Loaded from={approval}>
        {(approval) => (
          <>
            <div className="aside">
              <div className="stack">
                <ActionCard id={id} title="What it would do" action={action} />
                <WhyCard id={id} title="Why a person is asked" />
              </div>
              <Answer approval={approval} action={action} />
            </div>
            {action && <Before approval={approval} action={action} />}
          </>
        )}
      </Loaded>
      {!approval.data && approval.error && <Link href={`/decisions/${id}`}>Look for it in the audit trail</Link>}
    </Page>
  );
}

function Answer({ approval, action }: { approval: View; action: Action | undefined }) {
  const [{ name, role }, mayAnswer, isPending] = [useCaller(), useMay("approve"), approval.state === "pending"];
  const answer = useChange(([verb, reason]: [string, string]) => {
    const request = { params: { path: { decision_id: approval.id } }, body: { approver: name, reason } };
    return ok(
      verb === "approve"
        ? api.POST("/v1/approvals/{decision_id}/approve", request)
        : api.POST("/v1/approvals/{decision_id}/deny", request),
    );
  });
  return (
    <Card title="Your answer" actions={<Badge>{approval.state}</Badge>}>
      <Facts>
        {[
          ["Agent", <AgentLink key="agent" {...approval} />],
          ["Session", action?.session && <SessionLink {...action} />],
          ["Asked", <Time key="asked" at={approval.opened_at_ns} />],
          ["Expires", isPending && <Relative at={approval.expires_at_ns} />],
          ["Answered by", approval.approver && <Text>{approval.approver}</Text>],
          ["Reason", approval.reason && <Text>{approval.reason}</Text>],
        ]}
      </Facts>
      {approval.invalidated && (
        <Notice tone="warn">
          The policy has changed since, so an approval would allow nothing. The agent has to ask again.
        </Notice>
      )}
      {!isPending && (
        <Notice tone={["approved", "used"].includes(approval.state) ? "good" : "plain"}>{ENDS[approval.state]}</Notice>
      )}
      {isPending && !mayAnswer && (
        <Notice tone="plain">
          The role {role.replace("_", " ")} answers no approvals. An operator or a tenant's administrator does.
        </Notice>
      )}
      {isPending && mayAnswer && (
        <form
          className="stack"
          onSubmit={submitted((values) => answer.isPending || answer.mutate([values("answer"), values("reason")]))}
        >
          <Input
            label="Reason (optional)"
            name="reason"
            maxLength={256}
            hint={
              <>
                Recorded under your name, <Text>{name}</Text>. An approval covers this action, once.
              </>
            }
            onKeyDown={(event) => event.key === "Enter" && event.preventDefault()}
          />
          <div className="answers">
            <button type="submit" name="answer" value="deny">
              Deny
            </button>
            <button type="submit" name="answer" value="approve" className="primary" disabled={approval.invalidated}>
              Approve
            </button>
          </div>
        </form>
      )}
      <Failure error={answer.error} />
    </Card>
  );
}

function Before({ approval, action: { tenant, agent, session } }: { approval: View; action: Action }) {
  const to = new Date(approval.opened_at_ns / 1e6 + 1).toISOString();
  const entries = useEntries({ tenant, agent, session: session || undefined, kind: "decision", to, limit: 9 });
  return (
    <Card
      title="What came before"
      actions={session && <Link href={address("/sessions", { tenant, agent, session })}>The whole session</Link>}
    >
      <Loaded from={entries}>
        {({ pages }) => (
          <>
            <Incomplete of={pages} />
            <EntryTable
              hideAgent
              rows={pages.flatMap((page) => page.entries.map(rowOf)).filter((row) => row.id !== approval.id)}
              isComplete={isComplete(...pages)}
              empty="This is the first action."
            />
          </>
        )}
      </Loaded>
    </Card>
  );
}
