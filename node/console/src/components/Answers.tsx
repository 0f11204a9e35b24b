import type { ReactNode } from "react";
import { api, ok, type Schemas } from "../api/client";
import type { Action } from "../api/reads";
import { useCaller } from "../lib/caller";
import { count } from "../lib/format";
import { Badge } from "./Badge";
import { ChangeButton, Input, type Values } from "./Form";
import { HarmBanner, Harms } from "./Harms";
import { Notice } from "./Layout";
import { Failure } from "./Loaded";
import { Text } from "./Text";

type View = Schemas["ApprovalView"];
export type Verb = "approve" | "deny";

const LABELS = { approve: "Approve", deny: "Reject", withdraw: "Withdraw" };

/** Maximum number of answers in flight. Browsers open six connections to a host, and polling needs some of them. */
const CONCURRENCY = 4;

export function requestedAction({ action }: View): Action | undefined {
  return (action ?? undefined) as Action | undefined;
}

/** Gives or withdraws an answer. Only with `remember` does an approval make its addresses approved targets. */
export function sendAnswer(
  id: string,
  verb: Verb | "withdraw",
  answer: { approver: string; reason: string },
  remember = false,
) {
  const body = verb === "approve" ? { ...answer, remember } : answer;
  return ok(api.POST(`/v1/approvals/{decision_id}/${verb}`, { params: { path: { decision_id: id } }, body }));
}

/** Says whose approval a pending request still needs, such as "Needs approval from 1 more person in finance." */
export function stillNeeded({ waiting_for = [], decided_in }: View): string {
  const more = decided_in ? "more " : "";
  const needs = waiting_for.map(({ count, groups }) => {
    const people = `${count} ${more}${count === 1 ? "person" : "people"}`;
    return groups.length > 0 ? `${people} in ${groups.join(" or ")}` : people;
  });
  // One person counts for every rule that they satisfy, so equal needs do not add up.
  return needs.length > 0 ? `Needs approval from ${[...new Set(needs)].join(", and from ")}.` : "";
}

/** Marks a request that should not be approved from its summary alone. */
export function Caution({ of }: { of: View }) {
  return (
    <>
      {of.previous && <Badge tone="warn">call changed</Badge>} <ContentCaution of={of} />
    </>
  );
}

function ContentCaution({ of: { source, summary } }: { of: View }) {
  if (source) return <Badge tone="bad">possible prompt injection</Badge>;
  const isPartial = !summary || summary.incomplete || !!summary.targets_omitted || !!summary.amounts_omitted;
  return (isPartial || JSON.stringify(summary).includes("[SECRET")) && <Badge tone="warn">incomplete summary</Badge>;
}

function describe({ summary, user }: View): string {
  return (summary?.text ?? "(unreadable)") + (user ? ` for ${user}` : "");
}

/** Answers the approvals that were selected when the dialog opened. A failure does not stop the other answers. */
export function BatchButton({ verb, approvals }: { verb: Verb; approvals: View[] }) {
  const { name } = useCaller();
  const label = LABELS[verb];
  const done = verb === "approve" ? "Approved" : "Rejected";

  async function answerAll(values: Values) {
    const errors = new Map<string, Error>();
    const pending = new Map<string, View>();
    const remaining = approvals.values();
    async function work() {
      for (const { id } of remaining) {
        try {
          const answered = await sendAnswer(id, verb, { approver: name, reason: values("reason") });
          const by = answered.approver ? ` by ${answered.approver}` : "";
          if (answered.state === "pending") pending.set(id, answered);
          else if (answered.replayed) errors.set(id, new Error(`Already ${done.toLowerCase()}${by}`));
          else if (verb === "approve" && answered.state === "denied")
            errors.set(id, new Error("Another person's rejection stands"));
        } catch (error) {
          errors.set(id, error as Error);
        }
      }
    }
    await Promise.all(Array.from({ length: CONCURRENCY }, work));

    const unfinished = approvals.filter(({ id }) => errors.has(id) || pending.has(id));
    return (
      <>
        <Notice tone={unfinished.length > 0 ? "warn" : "good"}>
          {done} {approvals.length - unfinished.length} of {count(approvals.length, "request")}.
          {pending.size > 0 &&
            ` Your approval is recorded for ${count(pending.size, "request")} that other people must also approve.`}
        </Notice>
        {unfinished.length > 0 && (
          <ul className="list batch" aria-label={`Not ${done.toLowerCase()}`}>
            {unfinished.map((approval) => {
              const answered = pending.get(approval.id);
              return (
                <li key={approval.id}>
                  <a href={`/approvals/${approval.id}`} target="_blank" rel="noreferrer">
                    <Text>{describe(approval)}</Text>
                  </a>
                  {answered && (
                    <p>
                      Still pending. <Text>{stillNeeded(answered)}</Text>
                    </p>
                  )}
                  <Failure error={errors.get(approval.id)} />
                </li>
              );
            })}
          </ul>
        )}
      </>
    );
  }

  return (
    <ChangeButton
      label={`${label} ${approvals.length}`}
      className={verb === "approve" ? "primary" : undefined}
      title={`${label} ${count(approvals.length, "request")}`}
      confirm={`${label} now`}
      change={answerAll}
    >
      <ul className="list batch" tabIndex={0}>
        {approvals.map((approval) => (
          <li key={approval.id}>
            <Harms summary={approval.summary} />
            <Text>{describe(approval)}</Text> <Caution of={approval} />
          </li>
        ))}
      </ul>
      <ReasonInput
        hint={`Recorded with each answer, under your name.${verb === "approve" ? " No address is remembered." : ""}`}
      />
    </ChangeButton>
  );
}

/** The field for the reason of an answer. Pressing Enter in it does not send the answer. */
export function ReasonInput({ hint }: { hint: ReactNode }) {
  return (
    <Input
      label="Reason (optional)"
      name="reason"
      maxLength={256}
      hint={hint}
      onKeyDown={(event) => event.key === "Enter" && event.preventDefault()}
    />
  );
}

interface Correction {
  verb: Verb | "withdraw";
  label: string;
  /** What the correction does, for the confirmation dialog. */
  effect: string;
}

/** Returns the ways in which the approver `name` can withdraw or change the unused answers to a request. */
function correctionsOf({ state, answers = [] }: View, name: string): Correction[] {
  if (!["pending", "approved", "denied"].includes(state)) return [];
  const own = answers.find(({ approver }) => approver === name);

  if (own && !own.approves) {
    return [
      {
        verb: "withdraw",
        label: "Withdraw rejection",
        effect: "The request will be pending again, unless another person also rejected it.",
      },
      {
        verb: "approve",
        label: "Approve instead",
        effect: "Your approval replaces your rejection. No address is remembered.",
      },
    ];
  }

  const approvals = answers.filter(({ approves }) => approves);
  if (approvals.length === 0) return [];
  const approvers = approvals.map(({ approver }) => approver ?? "(unreadable)").join(" and ");
  const subject = own ? "your approval" : `the approval by ${approvers}`;
  const withdraw: Correction = {
    verb: "withdraw",
    label: own || approvals.length === 1 ? "Withdraw approval" : "Withdraw approvals",
    effect: `This withdraws ${subject}, and revokes any addresses that it remembered. The request will be pending.`,
  };
  // An approver who has not answered a pending request has the usual Reject button.
  if (state === "pending" && !own) return [withdraw];
  const effect = "This blocks the action, discards all approvals, and revokes any addresses that they remembered.";
  return [withdraw, { verb: "deny", label: "Reject instead", effect }];
}

/**
 * The buttons that withdraw or change an unused answer. Each asks for confirmation, because it appears where the user
 * has just clicked, and a double click must not reverse an answer. `onCorrected` is called after a successful change.
 */
export function CorrectionButtons({ approval, onCorrected }: { approval: View; onCorrected: () => void }) {
  const { name } = useCaller();
  const corrections = correctionsOf(approval, name);
  if (corrections.length === 0) return null;

  async function correct(verb: Correction["verb"], values: Values) {
    const answered = await sendAnswer(approval.id, verb, { approver: name, reason: values("reason") });
    onCorrected();
    return (
      <Notice tone={answered.replayed ? "warn" : "plain"}>
        {answered.replayed && "Nothing changed. "}
        The request is <Badge>{answered.state}</Badge> <Text>{stillNeeded(answered)}</Text>
      </Notice>
    );
  }

  return (
    <div className="row corrections">
      {corrections.map(({ verb, label, effect }) => (
        <ChangeButton
          key={verb}
          label={label}
          title={label}
          confirm={`${LABELS[verb]} now`}
          change={(values) => correct(verb, values)}
        >
          <HarmBanner summary={approval.summary} />
          <p>
            <strong>
              <Text>{describe(approval)}</Text>
            </strong>{" "}
            <Caution of={approval} />
          </p>
          <p>
            <Text>{effect}</Text>
          </p>
          <ReasonInput hint="Recorded under your name." />
        </ChangeButton>
      ))}
    </div>
  );
}
