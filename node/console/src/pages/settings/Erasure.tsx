// Erases the records of an agent or a person for good, and shows how far each erasure has come.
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

/** The node lists this many of the newest erasures. */
const LISTED_MAX = 1_000;

const STATES: Record<Schemas["ErasureView"]["state"], string> = {
  pending: "Some of the records may still be readable.",
  erasing: "Nobody can read the records. Some disks may still hold a key to them.",
  erased: "Every key to the records is destroyed.",
};

async function erase(values: Values) {
  if (values("name") !== values("again")) throw new Error("The two names differ. Nothing was erased");
  const body = { tenant: values("tenant"), [values("kind")]: values("name"), reason: values("reason") };
  const { id, state } = await ok(api.POST("/v1/audit/erasures", { body }));
  return (
    <Notice tone={state === "pending" ? "warn" : "good"}>
      Erasure {id} is recorded. {STATES[state]}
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
      confirm="Erase for good"
      isDangerous
      change={erase}
    >
      <ErasureFields />
    </ChangeButton>
  );
  return (
    <Card title="Erasures" actions={button}>
      <p className="muted">
        An erasure destroys the keys to what an agent did, or to what was recorded about a person. Proofs of the audit
        trail stay valid. The list has no names, since these are erased too.
      </p>
      <Loaded from={erasures}>
        {(all) => (
          <>
            <Table
              rows={all.filter((erasure) => !tenant || erasure.tenant === tenant)}
              rowKey={(erasure) => erasure.id}
              isComplete={all.length < LISTED_MAX}
              empty={tenant ? "Nothing of this tenant was erased." : "Nothing was erased."}
              columns={[
                { title: "Number", kind: "tight", cell: ({ id }) => id },
                { title: "Asked for", kind: "tight", cell: ({ at_ns }) => <Time at={at_ns} /> },
                {
                  title: "Subject",
                  cell: ({ kind, tenant, subject }) => (
                    <>
                      <Text>
                        {kind === "tenant"
                          ? `All of ${tenant}`
                          : `${kind === "agent" ? "An agent" : "A person"} of ${tenant}`}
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
          <summary>Waits for {count(awaiting.length, "partition")}</summary>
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
        This cannot be undone. It does not reach copies that were exported, or notifications that were sent.
      </Notice>
      <TenantField />
      <Select
        label="Erase"
        name="kind"
        value={kind}
        options={[
          ["agent", "All records of an agent"],
          ["person", "All records about a person"],
        ]}
        onChange={(event) => setKind(event.target.value)}
      />
      <Input
        label={`Name of the ${kind}`}
        name="name"
        required
        hint={kind === "person" && "Exactly as actions name the person in context.data_subject."}
      />
      <Input label="Type the name again" name="again" required />
      <Input
        label="Reason"
        name="reason"
        maxLength={256}
        hint="A ticket or a legal basis. Name nobody here: the reason is kept for good."
      />
    </>
  );
}
