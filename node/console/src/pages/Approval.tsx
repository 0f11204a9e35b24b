// The page for one approval. It shows the requested action and the actions before it, and lets the user approve or
// reject the request, or correct an answer. Notifications link to this page.
import { Link, useParams } from "wouter";
import { type Schemas, useChange, useRead } from "../api/client";
import { type Action, readApproval, useEntries } from "../api/reads";
import { ActionCard, ActionSummary, Reasons, WhyCard } from "../components/Action";
import {
  CorrectionButtons,
  ReasonInput,
  requestedAction,
  sendAnswer,
  stillNeeded,
  type Verb,
} from "../components/Answers";
import { Badge } from "../components/Badge";
import { AgentLink, EntryTable, rowOf, SessionLink, UserLink } from "../components/Entries";
import { submitted } from "../components/Form";
import { HarmBanner } from "../components/Harms";
import { Card, Facts, Notice, Page } from "../components/Layout";
import { Failure, Incomplete, isComplete, Loaded, More } from "../components/Loaded";
import { Table } from "../components/Table";
import { AlwaysAllowButton, describeTargets, isAddress, MayVary, Remembered } from "../components/Targets";
import { Folded, Text } from "../components/Text";
import { Relative, Time } from "../components/Time";
import { address } from "../lib/address";
import { useCaller, useMay, useTenantFilter } from "../lib/caller";
import { Checkbox } from "./settings/shared";

type View = Schemas["ApprovalView"];

const OUTCOMES: Record<Exclude<Schemas["ApprovalState"], "pending">, string> = {
  approved: "The agent can now run this exact action once.",
  used: "The agent has used the approval.",
  denied: "The action is blocked until this request expires, and the agent is told the reason.",
  expired: "This request has expired. The agent must submit the action again.",
  cancelled: "The requester cancelled this request.",
  closed: "This request was closed, because its targets were approved or revoked, or its records were erased.",
  confirmed: "The user confirmed the action at the agent's own prompt.",
  declined: "The user declined the action at the agent's own prompt.",
};

export function Approval() {
  const [{ id = "" }, tenant] = [useParams(), useTenantFilter()];
  const approval = useRead(["approval", id], () => readApproval(id), { every: 3_000 });
  const action = approval.data && requestedAction(approval.data);
  const mayRead = useMay("read");
  return (
    <Page
      title={
        action
          ? `${action.agent} wants to ${action.kind === "observation" ? "read content from" : "run"} ${action.name}`
          : `Approval ${id}`
      }
      back={{ label: "Approvals", href: address("/approvals", { tenant }) }}
    >
      <Loaded from={approval}>
        {(approval) => (
          <>
            <HarmBanner summary={approval.summary} />
            <div className="aside wide">
              <div className="stack">
                {approval.previous && <Changes previous={approval.previous} changes={approval.changes} />}
                {approval.user_message && (
                  <Card
                    title="User's request"
                    actions={
                      action && (
                        <span>
                          <UserLink {...action} />
                        </span>
                      )
                    }
                  >
                    <div className="message">
                      <Folded>{approval.user_message}</Folded>
                    </div>
                  </Card>
                )}
                <ActionCard id={id} title="Requested action" action={action} />
                {mayRead ? (
                  <WhyCard id={id} title="Why approval is required" source={approval.source} />
                ) : (
                  <Card title="Why approval is required">
                    <Reasons of={{ verdict: "escalate", reasons: approval.reasons }} source={approval.source} />
                  </Card>
                )}
              </div>
              <Review approval={approval} action={action} />
            </div>
            {mayRead && action && <EarlierActions approval={approval} action={action} />}
          </>
        )}
      </Loaded>
      {mayRead && !approval.data && approval.error && (
        <Link href={`/decisions/${id}`}>View this decision in the audit trail</Link>
      )}
    </Page>
  );
}

/** Shows how the call differs from the call of the earlier request `previous`. */
function Changes({ previous, changes = [] }: { previous: string; changes: View["changes"] }) {
  const tenant = useTenantFilter();
  const value = (json: string | null | undefined) =>
    json ? (
      <code>
        <Folded>{json}</Folded>
      </code>
    ) : (
      <span className="muted">(absent)</span>
    );
  return (
    <Card title="What changed">
      <Notice tone="warn">
        <strong>The call changed after it was first submitted.</strong> Answers to{" "}
        <Link href={address(`/approvals/${previous}`, { tenant })}>the earlier request</Link> do not apply to it.
      </Notice>
      {changes.length === 0 ? (
        <p>
          No changed field can be shown. A script, a file or an earlier result changed, or the earlier request cannot be
          read.
        </p>
      ) : (
        <Table
          rows={changes.map((change, at) => ({ ...change, at }))}
          rowKey={({ at }) => at}
          empty=""
          columns={[
            { title: "Field", kind: "wide", cell: ({ field }) => <Folded>{field}</Folded> },
            { title: "Before", cell: ({ before }) => value(before) },
            { title: "Now", cell: ({ after }) => value(after) },
          ]}
        />
      )}
    </Card>
  );
}

function Review({ approval, action }: { approval: View; action: Action | undefined }) {
  const [{ name, role }, mayReview, isPending] = [useCaller(), useMay("approve"), approval.state === "pending"];
  const answer = useChange(([verb, reason, remember]: [Verb, string, boolean]) =>
    sendAnswer(approval.id, verb, { approver: name, reason }, remember),
  );
  const { targets = [], scope } = approval;
  const addresses = scope?.user ? targets.filter(isAddress) : [];
  const mayGrant = useMay("grant");
  const { answers = [] } = approval;
  const hasAnswered = answers.some(({ approver }) => approver === name);
  // The response to this user's answer is out of date once any answer is added or withdrawn.
  const result = answer.data?.decided_in === approval.decided_in ? answer.data : undefined;
  return (
    <Card title="Review" actions={<Badge>{approval.state}</Badge>}>
      <Facts>
        {[
          ["Agent", <AgentLink key="agent" {...approval} />],
          ["User", action?.user && <UserLink {...action} />],
          ["Session", action?.session && <SessionLink {...action} />],
          ["Requested", <Time key="requested" at={approval.opened_at_ns} />],
          ["Expires", isPending && <Relative at={approval.expires_at_ns} />],
        ]}
      </Facts>
      {approval.summary && <ActionSummary summary={approval.summary} />}
      <Answers answers={answers} />
      <Status approval={approval} result={result} />
      {result?.remembered && <Remembered rows={result.remembered} />}
      {isPending && !mayReview && (
        <Notice tone="plain">
          Your role ({role.replace("_", " ")}) cannot approve or reject requests. Ask an approver or an operator.
        </Notice>
      )}
      {isPending && mayReview && !hasAnswered && (
        <form
          className="stack"
          onSubmit={submitted(
            (values) =>
              answer.isPending ||
              answer.mutate([
                values("answer") === "approve" ? "approve" : "deny",
                values("reason"),
                !!values("remember"),
              ]),
          )}
        >
          <ReasonInput
            hint={
              <>
                Recorded under your name, <Text>{name}</Text>. An approval allows this exact action once.
              </>
            }
          />
          {scope && addresses.length > 0 && (
            <Checkbox name="remember">
              If approved, do not ask again for 90 days about <Text>{describeTargets(addresses, scope)}</Text>
              <MayVary targets={addresses} />
            </Checkbox>
          )}
          <div className="answers">
            <button type="submit" name="answer" value="deny">
              Reject
            </button>
            <button type="submit" name="answer" value="approve" className="primary">
              Approve
            </button>
          </div>
        </form>
      )}
      {mayReview && <CorrectionButtons approval={approval} onCorrected={answer.reset} />}
      {mayGrant && scope && <AlwaysAllowButton approval={approval} scope={scope} />}
      <Failure error={answer.error} />
    </Card>
  );
}

/** Lists who approved or rejected the request, when and why. Withdrawn answers are only in the audit trail. */
function Answers({ answers }: { answers: NonNullable<View["answers"]> }) {
  if (answers.length === 0) return null;
  return (
    <ul className="list standing" aria-label="Answers">
      {answers.map(({ record, approves, approver, at_ns, reason }) => (
        <li key={record} className={`reason ${approves ? "good" : "bad"}`}>
          <p>
            <strong>
              {approves ? "Approved" : "Rejected"}
              {approver && <Text>{` by ${approver}`}</Text>}
            </strong>
            {at_ns && (
              <>
                {" "}
                at <Time at={at_ns} />
              </>
            )}
          </p>
          {reason && (
            <q>
              <Text>{reason}</Text>
            </q>
          )}
        </li>
      ))}
    </ul>
  );
}

/** Says what the request's state means. `result` is the response to the answer that the user has just sent. */
function Status({ approval, result }: { approval: View; result: View | undefined }) {
  const { state } = approval;
  if (state === "pending") {
    const needed = stillNeeded(approval);
    if (!needed && !result) return null;
    return (
      <Notice tone="note">
        {result && <strong>Your approval is recorded, but the request is still pending. </strong>}
        <Text>{needed}</Text>
      </Notice>
    );
  }

  if (result?.replayed) {
    return (
      <Notice tone="warn">
        <strong>Your answer was not recorded, because this request was already answered.</strong> {OUTCOMES[state]}
      </Notice>
    );
  }
  return <Notice tone={result && ["approved", "used"].includes(state) ? "good" : "plain"}>{OUTCOMES[state]}</Notice>;
}

function EarlierActions({ approval, action: { tenant, agent, session, user } }: { approval: View; action: Action }) {
  const to = new Date(approval.opened_at_ns / 1e6 + 1).toISOString();
  const owner = session ? { session } : { user: user?.verified ? user.id : undefined };
  const entries = useEntries({ tenant, agent, ...owner, kind: "decision", to, limit: 9 });
  return (
    <Card
      title="Earlier actions"
      actions={session && <Link href={address("/sessions", { tenant, agent, session })}>View session</Link>}
    >
      <Loaded from={entries}>
        {({ pages }) => (
          <>
            <Incomplete of={pages} />
            <EntryTable
              hideAgent
              rows={pages.flatMap((page) => page.entries.map(rowOf)).filter((row) => row.id !== approval.id)}
              isComplete={isComplete(...pages)}
              empty={entries.hasNextPage ? "Earlier actions have not been loaded yet." : "No earlier actions."}
            />
            <More of={entries} />
          </>
        )}
      </Loaded>
    </Card>
  );
}
