// The page for one audit record: its content, the reasons for the decision, and its inclusion proof.
import { lazy, Suspense, useState } from "react";
import { Link, useParams } from "wouter";
import { api, exact, ok, type Schemas, useRead } from "../api/client";
import { actionOf } from "../api/reads";
import { ActionCard, Reasons, WhyCard } from "../components/Action";
import { Badge } from "../components/Badge";
import { AgentLink, costOf, meaningOf, rowOf, SessionLink, titleOf, UserLink, Verdict } from "../components/Entries";
import { HarmBanner } from "../components/Harms";
import { Card, Facts, Page } from "../components/Layout";
import { Loaded } from "../components/Loaded";
import { Text } from "../components/Text";
import { Time } from "../components/Time";
import { address } from "../lib/address";
import { useTenantFilter } from "../lib/caller";
import { amount, number } from "../lib/format";

const Prove = lazy(async () => ({ default: (await import("./Verify")).Prove }));

export function Decision() {
  const [{ id = "" }, tenant] = [useParams(), useTenantFilter()];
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
      <HarmBanner summary={entry.data?.details?.summary} />
      <Loaded from={entry}>
        {(entry) => (
          <div className="aside">
            <div className="stack">
              {!entry.decision && (
                <Card title="Event">
                  <p>
                    <Text>{[costOf(entry), meaningOf(entry)].filter(Boolean).join("; ") || titleOf(entry)}</Text>
                  </p>
                </Card>
              )}
              {(entry.decision || actionOf(entry)) && (
                <ActionCard id={id} title="Action" action={actionOf(entry)} summary={entry.details?.summary} />
              )}
              {entry.decision?.observed && (
                <Card title="Not enforced">
                  <p>
                    Without observe mode, the verdict would have been <Badge>{entry.decision.observed.verdict}</Badge>
                  </p>
                  <Reasons of={entry.decision.observed} />
                </Card>
              )}
              {entry.decision && <WhyCard id={id} title="Reasons" source={entry.details?.source} />}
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
    .map(([unit, value]) => amount(value, unit, "exact"))
    .join(", ");
}

const COST_SOURCES: Record<Schemas["CostSource"], string> = {
  stated: "Reported by the provider or gateway",
  override: "Your price override",
  library: "Built-in price list",
};

/** Returns the settlements of a decision's reservation that are among the agent's next 100 settlements. */
function useSettlements({ kind, decision_id, details = {} }: Schemas["EntryView"]) {
  const { tenant, agent, at: from, reserved = {} } = details;
  const query = {
    tenant: tenant ?? "",
    agent: agent ?? "",
    from,
    kind: "reservation-ended",
    order: "asc",
    limit: 100,
  } as const;
  const read = () => ok(api.GET("/v1/audit/entries", { params: { query } }));
  const enabled = kind === "decision" && !!tenant && !!agent && Object.keys(reserved).length > 0;
  const { data } = useRead(["settlement", decision_id], read, { every: false, enabled });
  return data?.entries.filter((entry) => entry.details?.decision === decision_id) ?? [];
}

/** Shows the amounts that a record charges, and whether they are an estimate. */
function Charged({ details: { charged = {}, estimated } = {} }: Schemas["EntryView"]) {
  const [input, output] = [charged["tokens.input"], charged["tokens.output"]];
  return (
    <div>
      {amounts(charged) || "Nothing"} {estimated && <Badge tone="warn">estimated</Badge>}
      {!!(input || output) && (
        <p className="muted">
          {number(input ?? 0)} input, {number(output ?? 0)} output
        </p>
      )}
    </div>
  );
}

function Summary({ entry }: { entry: Schemas["EntryView"] }) {
  const settlements = useSettlements(entry);
  const isCharged = entry.kind === "reservation-ended" || !!amounts(entry.details?.charged);
  const charges = isCharged ? [entry, ...settlements] : settlements;
  const costSource = charges.at(-1)?.details?.cost_source;
  const [{ decision, details = {} }, action] = [entry, actionOf(entry)];
  return (
    <Card title={`Record ${entry.decision_id}`} actions={<Verdict {...rowOf(entry)} />}>
      <Facts>
        {[
          ["Time", <Time key="time" at={details.at ?? entry.at_ns} full />],
          ["Effective", details.effective_at && <Time at={details.effective_at} full />],
          ["Agent", details.agent && <AgentLink {...details} />],
          ["User", action?.user && <UserLink {...action} />],
          ["Session", action?.session && <SessionLink {...action} />],
          ["Risk score", decision && `${decision.risk.score} of 1,000 (${decision.risk.tier})`],
          ["Reserved", amounts(details.reserved)],
          ["Charged", charges.length > 0 && charges.map((charge) => <Charged key={charge.decision_id} {...charge} />)],
          ["Cost source", costSource && COST_SOURCES[costSource]],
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
