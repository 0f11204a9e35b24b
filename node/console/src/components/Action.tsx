// What an action would do, and why it got its verdict.
import { Eye } from "lucide-react";
import { Link } from "wouter";
import { api, exact, type Schemas, useChange, useRead } from "../api/client";
import { type Action, actionOf } from "../api/reads";
import { Badge, toneOf } from "./Badge";
import { Card, Empty, Notice } from "./Layout";
import { Failure, Loaded } from "./Loaded";
import { Fields, inline, OMITTED, Text } from "./Text";

/** The label that stands for a masked value, such as `[EMAIL_ADDRESS]` or `[CREDIT_CARD:1111]`. */
const MASK = /\[(?!OMITTED)[A-Z][A-Z_]+[\]:]/;

/** The whole action of the entry `id`. What is masked can be revealed, which the node records. */
export function ActionCard({ id, title, action: masked }: { id: string; title: string; action: Action | undefined }) {
  const reveal = useChange(() =>
    exact<Schemas["EntryView"]>(
      api.POST("/v1/audit/entries/{decision_id}/reveal", { params: { path: { decision_id: id } }, parseAs: "text" }),
    ),
  );
  const action = (reveal.data && actionOf(reveal.data)) ?? masked;
  if (!action)
    return (
      <Card title={title}>
        <Empty>The action cannot be read: it was erased, has expired, or its key is not at hand.</Empty>
      </Card>
    );
  const isMasked = MASK.test(JSON.stringify([action.args, action.context, action.resource]));
  const button = isMasked && !reveal.data && (
    <button type="button" className="small" onClick={() => reveal.mutate(undefined)}>
      <Eye aria-hidden size={15} />
      Reveal
    </button>
  );
  return (
    <Card title={title} actions={button}>
      <p>
        <Badge tone="plain">{action.kind.replace("_", " ")}</Badge>{" "}
        <strong>
          <Text>{action.name}</Text>
        </strong>
        {action.resource?.id && (
          <>
            {" "}
            on <Text>{`${action.resource.type ?? ""} ${action.resource.id}`}</Text>
          </>
        )}
      </p>
      <Fields value={action.args} />
      {JSON.stringify(action.args ?? null).includes("[SECRET") && (
        <Notice tone="warn">
          A part of this action looked like a secret and was not stored, so nobody can see it. An agent can hide a
          further command there.
        </Notice>
      )}
      {inline(action.args).includes(OMITTED) && (
        <small>The audit trail keeps what an agent was shown only if it was withheld.</small>
      )}
      {button && <small>Personal data is masked. If you reveal it, the audit trail records that you did.</small>}
      {reveal.data && (
        <Notice tone="note">
          The audit trail has recorded that you saw this.
          {isMasked && " What is still in brackets was stored like that."}
        </Notice>
      )}
      <Failure error={reveal.error} />
      {Object.keys(action.context ?? {}).length > 0 && (
        <details>
          <summary>Context</summary>
          <Fields value={action.context} />
        </details>
      )}
    </Card>
  );
}

export function useExplanation(id: string, enabled = true) {
  const read = () =>
    exact<Schemas["Explanation"]>(
      api.GET("/v1/policy/explain/{decision_id}", { params: { path: { decision_id: id } }, parseAs: "text" }),
    );
  return useRead(["explanation", id], read, { every: false, enabled });
}

/** Says where the target of a steered action came from, with a link to that content. */
export function Source({ reasons }: { reasons: Schemas["Reason"][] }) {
  const detail = reasons.findLast((reason) => reason.code === "tainted-target")?.detail;
  if (!detail) return null;
  const id = /recorded as (\d+\.\d+\.\d+)$/.exec(detail)?.[1];
  return (
    <Notice tone="warn">
      <strong>Its target did not come from the user:</strong> <Text>{detail}</Text>.{" "}
      {id && <Link href={`/decisions/${id}`}>See that entry</Link>}
    </Notice>
  );
}

/** The reasons of a decision, and the rules with the values that they read. */
export function WhyCard({ id, title }: { id: string; title: string }) {
  return (
    <Card title={title}>
      <Loaded from={useExplanation(id)}>
        {({ decision, rules, incomplete_reason }) => {
          const isOfRule = ({ code, detail }: Schemas["Reason"]) =>
            code === "policy" && rules.some(({ rule, reason }) => detail === rule || detail === `${rule}: ${reason}`);
          const others = decision.reasons.filter((reason) => reason.code !== "tainted-target" && !isOfRule(reason));
          return (
            <>
              <Source reasons={decision.reasons} />
              {rules.map((rule) => (
                <Rule key={rule.rule} {...rule} />
              ))}
              {others.map(({ code, detail }) => (
                <div key={code + detail} className="reason">
                  <p>
                    <span className="muted">{code.replaceAll("_", " ")}:</span> <Text>{detail}</Text>
                  </p>
                </div>
              ))}
              {decision.obligations.length > 0 && (
                <p>
                  <span className="muted">The caller must:</span> {decision.obligations.map(({ id }) => id).join(", ")}
                </p>
              )}
              {incomplete_reason && <Notice tone="warn">The rules cannot be shown: {incomplete_reason}.</Notice>}
            </>
          );
        }}
      </Loaded>
    </Card>
  );
}

function Rule({ rule, verdict, reason, text, facts }: Schemas["ExplainedRule"]) {
  return (
    <div className={`reason ${toneOf(verdict)}`}>
      <p>
        <strong>
          <Text>{rule}</Text>
        </strong>{" "}
        <Badge>{verdict}</Badge>
      </p>
      {reason && (
        <p>
          <Text>{reason}</Text>
        </p>
      )}
      <details>
        <summary>The rule, and what it read</summary>
        <div className="stack">
          <pre>
            <Text>{text}</Text>
          </pre>
          {facts.length > 0 && (
            <Fields value={Object.fromEntries(facts.map(({ name, value }) => [name, value ?? "(absent)"]))} />
          )}
        </div>
      </details>
    </div>
  );
}
