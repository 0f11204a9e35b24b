// Cards that show an action's details and the reasons for its verdict.
import { Eye } from "lucide-react";
import { Link } from "wouter";
import { api, exact, type Schemas, useChange, useRead } from "../api/client";
import { type Action, actionOf } from "../api/reads";
import { Badge, toneOf } from "./Badge";
import { Card, Empty, Notice } from "./Layout";
import { Failure, Loaded } from "./Loaded";
import { Fields, inline, OMITTED, Text } from "./Text";

/** Matches the placeholder for a masked value, such as `[EMAIL_ADDRESS]` or `[CREDIT_CARD:1111]`. */
const MASK = /\[(?!OMITTED)[A-Z][A-Z_]+[\]:]/;

/** Shows the action in the audit record `id`. The user can reveal masked values, and the node audits that access. */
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
        <Empty>This action cannot be read. It was erased or has expired, or its encryption key is unavailable.</Empty>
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
          Part of this action looked like a secret and was not stored, so it cannot be shown. An agent could hide
          another command in that part.
        </Notice>
      )}
      {inline(action.args).includes(OMITTED) && (
        <small>Content that an agent reads is stored only if it was withheld from the agent.</small>
      )}
      {button && <small>Personal data is masked. Revealing it is recorded in the audit trail.</small>}
      {reveal.data && (
        <Notice tone="note">
          Your access to this data was recorded in the audit trail.
          {isMasked && " Any remaining placeholders in brackets are part of the stored record."}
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

/** Warns that an action's target came from untrusted content, and links to the audit record of that content. */
export function Source({ reasons }: { reasons: Schemas["Reason"][] }) {
  const detail = reasons.findLast((reason) => reason.code === "tainted-target")?.detail;
  if (!detail) return null;
  const id = /recorded as (\d+\.\d+\.\d+)$/.exec(detail)?.[1];
  return (
    <Notice tone="warn">
      <strong>Possible prompt injection:</strong> <Text>{detail}</Text>. The target did not come from the user.{" "}
      {id && <Link href={`/decisions/${id}`}>View the source</Link>}
    </Notice>
  );
}

/** Shows the reasons for a decision, including the matching rules and the attribute values that they used. */
export function WhyCard({ id, title }: { id: string; title: string }) {
  return (
    <Card title={title}>
      <Loaded from={useExplanation(id)}>
        {({ decision, rules, incomplete_reason }) => {
          const isShownAsRule = ({ code, detail }: Schemas["Reason"]) =>
            code === "policy" && rules.some(({ rule, reason }) => detail === rule || detail === `${rule}: ${reason}`);
          const others = decision.reasons.filter(
            (reason) => reason.code !== "tainted-target" && !isShownAsRule(reason),
          );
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
                  <span className="muted">Obligations:</span> {decision.obligations.map(({ id }) => id).join(", ")}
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
        <summary>Rule text and attribute values</summary>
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
