// The page for one audit record: its content, the reasons for the decision, and its inclusion proof.
import { lazy, Suspense, useState } from "react";
import { Link, useParams } from "wouter";
import { api, exact, type Schemas, useRead } from "../api/client";
import { actionOf } from "../api/reads";
import { ActionCard, WhyCard } from "../components/Action";
import { Badge } from "../components/Badge";
import { AgentLink, meaningOf, rowOf, SessionLink, titleOf } from "../components/Entries";
import { Card, Facts, Page } from "../components/Layout";
import { Loaded } from "../components/Loaded";
import { Text } from "../components/Text";
import { Time } from "../components/Time";
import { address } from "../lib/address";
import { useTenant } from "../lib/caller";
import { amount } from "../lib/format";

const Prove = lazy(async () => ({ default: (await import("./Verify")).Prove }));

export function Decision() {
  const [{ id = "" }, tenant] = [useParams(), useTenant()];
  const read = () =>
    exact<Schemas["EntryView"]>(
      api.GET("/v1/audit/entries/{decision_id}", { params: { path: { decision_id: id } }, parseAs: "text" }),
    );
  const entry = useRead(["entry", id], read, { every: false });
  return (
    <Page
      title={entry.data ? titleOf(entry.data) : `Record ${id}`}
      back={{ label: "Decisions", href: address("/decisions", { tenant }) }}
    >
      <Loaded from={entry}>
        {(entry) => (
          <div className="aside">
            <div className="stack">
              {!entry.decision && (
                <Card title="Event">
                  <p>
                    <Text>{meaningOf(entry) || titleOf(entry)}</Text>
                  </p>
                </Card>
              )}
              {(entry.decision || actionOf(entry)) && <ActionCard id={id} title="Action" action={actionOf(entry)} />}
              {entry.decision && <WhyCard id={id} title="Reasons" />}
            </div>
            <div className="stack">
              <Summary entry={entry} />
              <Proof entry={entry} />
            </div>
          </div>
        )}
      </Loaded>
    </Page>
  );
}

function amounts(byUnit: Record<string, number> = {}): string {
  return Object.entries(byUnit)
    .filter(([unit]) => !unit.startsWith("tokens.") && unit !== "in_flight")
    .map(([unit, value]) => amount(value, unit, true))
    .join(", ");
}

function Summary({ entry }: { entry: Schemas["EntryView"] }) {
  const [{ decision, details = {} }, action] = [entry, actionOf(entry)];
  return (
    <Card title={`Record ${entry.decision_id}`} actions={<Badge>{rowOf(entry).verdict}</Badge>}>
      <Facts>
        {[
          ["Time", <Time key="time" at={details.at ?? entry.at_ns} full />],
          ["Agent", details.agent && <AgentLink {...details} />],
          ["Session", action?.session && <SessionLink {...action} />],
          ["Risk score", decision && `${decision.risk.score} of 1,000 (${decision.risk.tier})`],
          ["Reserved", amounts(details.reserved)],
          ["Charged", amounts(details.charged)],
          [
            "Approval",
            decision?.approval && <Link href={`/approvals/${decision.approval.id}`}>{decision.approval.id}</Link>,
          ],
          ["Decision", details.decision && <Link href={`/decisions/${details.decision}`}>{details.decision}</Link>],
          ["Content", entry.body_state],
        ]}
      </Facts>
    </Card>
  );
}

function Proof({ entry }: { entry: Schemas["EntryView"] }) {
  const [isRequested, setRequested] = useState(false);
  return (
    <Card title="Proof">
      {isRequested ? (
        <Suspense>
          <Prove entry={entry} />
        </Suspense>
      ) : (
        <>
          <p className="muted">Verify in your browser that this record is included in the signed audit log.</p>
          <button type="button" onClick={() => setRequested(true)}>
            Get proof
          </button>
        </>
      )}
    </Card>
  );
}
