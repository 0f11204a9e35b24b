// Settings for permanently erasing the audit records of an agent or a person, with the progress of each erasure.
import { useState } from "react";
import { api, ok, type Schemas, useRead } from "../../api/client";
import { Badge } from "../../components/Badge";
import { ChangeButton, Input, Select, TenantField, type Values } from "../../components/Form";
import { Card, Notice } from "../../components/Layout";
import { Loaded } from "../../components/Loaded";
import { Table } from "../../components/Table";
import { Text } from "../../components/Text";
import { Time } from "../../components/Time";
import { useTenant } from "../../lib/caller";
import { count } from "../../lib/format";
import { useMayOperate } from "./shared";

/** Maximum number of erasures that the node returns. It returns the newest ones. */
const LISTED_MAX = 1_000;

const STATES: Record<Schemas["ErasureView"]["state"], string> = {
  pending: "Some of the records may still be readable.",
  erasing: "The records can no longer be read, but their encryption keys may remain on some disks.",
  erased: "All encryption keys for the records have been destroyed.",
};

async function erase(values: Values) {
  if (values("name") !== values("again")) throw new Error("The names do not match. Nothing was erased");
  const body = { tenant: values("tenant"), [values("kind")]: values("name"), reason: values("reason") };
  const { id, state } = await ok(api.POST("/v1/audit/erasures", { body }));
  return (
    <Notice tone={state === "pending" ? "warn" : "good"}>
      Erasure {id} was requested. {STATES[state]}
    </Notice>
  );
}

export function Erasure() {
  const tenant = useTenant();
  const erasures = useRead(["erasures"], () => ok(api.GET("/v1/audit/erasures")));
  const button = useMayOperate() && (
    <ChangeButton
      label="Erase records"
      className="danger"
      title="Erase records"
      confirm="Erase permanently"
      isDangerous
      change={erase}
    >
      <ErasureFields />
    </ChangeButton>
  );
  return (
    <Card title="Erasures" actions={button}>
      <p className="muted">
        An erasure destroys the encryption keys for the audit records of an agent or a person. Audit proofs remain
        valid. This list shows no names, because names are erased too.
      </p>
      <Loaded from={erasures}>
        {(all) => (
          <>
            <Table
              rows={all.filter((erasure) => !tenant || erasure.tenant === tenant)}
              rowKey={(erasure) => erasure.id}
              isComplete={all.length < LISTED_MAX}
              empty={tenant ? "No erasures in this tenant." : "No erasures."}
              columns={[
                { title: "ID", kind: "tight", cell: ({ id }) => id },
                { title: "Requested", kind: "tight", cell: ({ at_ns }) => <Time at={at_ns} /> },
                {
                  title: "Subject",
                  cell: ({ kind, tenant, subject }) => (
                    <>
                      <Text>
                        {kind === "tenant"
                          ? `Entire tenant ${tenant}`
                          : `${kind === "agent" ? "Agent" : "Person"} in ${tenant}`}
                      </Text>
                      <small>
                        <code title={subject}>{subject.slice(0, 12)}</code>
                      </small>
                    </>
                  ),
                },
                { title: "Reason", cell: ({ reason }) => <Text>{reason || "–"}</Text> },
                { title: "Progress", cell: (erasure) => <Progress {...erasure} /> },
              ]}
            />
            {all.length >= LISTED_MAX && (
              <small>Only the cluster's last {count(LISTED_MAX, "erasure")} are listed.</small>
            )}
          </>
        )}
      </Loaded>
    </Card>
  );
}

function Progress({ state, awaiting = [] }: Schemas["ErasureView"]) {
  return (
    <>
      <Badge>{state}</Badge>
      <small>{STATES[state]}</small>
      {awaiting.length > 0 && (
        <details>
          <summary>Waiting for {count(awaiting.length, "partition")}</summary>
          {awaiting.map(({ partition, step, nodes }) => (
            <small key={partition + step}>
              Partition {partition}: <Text>{step}</Text>
              {!!nodes?.length && `, on nodes ${nodes.join(", ")}`}
            </small>
          ))}
        </details>
      )}
    </>
  );
}

function ErasureFields() {
  const [kind, setKind] = useState("agent");
  return (
    <>
      <Notice tone="warn">
        This cannot be undone. Data that was already exported or sent in notifications is not erased.
      </Notice>
      <TenantField />
      <Select
        label="Records to erase"
        name="kind"
        value={kind}
        options={[
          ["agent", "All records of an agent"],
          ["person", "All records about a person"],
        ]}
        onChange={(event) => setKind(event.target.value)}
      />
      <Input
        label={kind === "agent" ? "Agent name" : "Person's identifier"}
        name="name"
        required
        hint={kind === "person" && "Must exactly match the value of context.data_subject in the actions."}
      />
      <Input label="Type it again to confirm" name="again" required />
      <Input
        label="Reason"
        name="reason"
        maxLength={256}
        hint="A ticket number or legal basis. Do not include names, because the reason is stored permanently."
      />
    </>
  );
}
