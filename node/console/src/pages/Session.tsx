// The timeline of one agent session. It also shows which untrusted content each tainted target came from.
import { Link } from "wouter";
import type { Schemas } from "../api/client";
import { useEntries } from "../api/reads";
import { Source, useExplanation } from "../components/Action";
import { Badge, toneOf } from "../components/Badge";
import { rowOf } from "../components/Entries";
import { Card, Empty, Page } from "../components/Layout";
import { Incomplete, isComplete, Loaded, More } from "../components/Loaded";
import { StopButton } from "../components/Stop";
import { OMITTED, Text } from "../components/Text";
import { Time } from "../components/Time";
import { address, useParam } from "../lib/address";
import { useTenant } from "../lib/caller";

export function Session() {
  const [tenant = "", [agent], [session = ""]] = [useTenant(), useParam("agent"), useParam("session")];
  const entries = useEntries({ tenant, session, order: "asc", limit: 100 }, 5_000);
  const back = agent ? { label: "Agent", href: address("/agents/show", { tenant, agent }) } : undefined;
  return (
    <Page
      title={`Session ${session}`}
      lead={<Text>{agent ? `Agent ${agent} in tenant ${tenant}` : tenant}</Text>}
      back={back}
      actions={<StopButton scope={{ scope: "session", tenant, session }} />}
    >
      <Card title="Timeline">
        <Loaded from={entries}>
          {({ pages }) => {
            const steps = pages.flatMap((page) => page.entries);
            return (
              <>
                <Incomplete of={pages} />
                {steps.length === 0 && isComplete(...pages) && <Empty>No actions were recorded in this session.</Empty>}
                <ol className="timeline">
                  {steps.map((entry) => (
                    <Step key={entry.decision_id} entry={entry} agent={agent} />
                  ))}
                </ol>
                <More of={entries} />
              </>
            );
          }}
        </Loaded>
      </Card>
    </Page>
  );
}

function Step({ entry, agent }: { entry: Schemas["EntryView"]; agent: string | undefined }) {
  const row = rowOf(entry);
  const isTainted = !!entry.decision?.reasons.some(({ detail }) => detail.includes("tainted-targets"));
  const explanation = useExplanation(row.id, isTainted).data;
  return (
    <li className={toneOf(row.verdict)}>
      <p className="row">
        <span className="muted">
          <Time at={row.at} />
        </span>
        {row.agent !== agent && <Text>{row.agent}</Text>}
        {row.kind === "observation" && <span className="muted">read content from</span>}
        <Link href={address(`/decisions/${row.id}`, { tenant: row.tenant })}>
          <strong>
            <Text>{row.name}</Text>
          </strong>
        </Link>
        <Badge>{row.verdict}</Badge>
      </p>
      {row.arguments && row.arguments !== "{}" && !(row.kind === "observation" && row.arguments.includes(OMITTED)) && (
        <code className="clip arguments">
          <Text>{row.arguments}</Text>
        </code>
      )}
      {row.reason && (
        <p>
          <Text>{row.reason}</Text>
        </p>
      )}
      {explanation && <Source reasons={explanation.decision.reasons} />}
    </li>
  );
}
