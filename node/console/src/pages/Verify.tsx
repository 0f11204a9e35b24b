// Verifies reports and proofs in the browser, against a key that the auditor brings. Nothing is sent anywhere.
import { useMutation } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, ok, type Schemas, useRead } from "../api/client";
import { Input, submitted, TextArea } from "../components/Form";
import { Card, Facts, Notice } from "../components/Layout";
import { Loaded } from "../components/Loaded";
import { Text } from "../components/Text";
import { Time } from "../components/Time";
import { download } from "../lib/download";
import { sentence } from "../lib/format";
import { type ProvenRecord, verifyProof, withLeaf } from "../proof/inclusion";
import { parseKeys } from "../proof/note";
import { verifyReport } from "../proof/report";

/** Checks what a form has. The result is taken away as soon as a field changes. */
function VerifyForm({
  verify,
  children,
}: {
  verify: (keys: string, data: FormData) => Promise<ReactNode>;
  children?: ReactNode;
}) {
  const result = useMutation({ mutationFn: ([keys, data]: [string, FormData]) => verify(keys, data) });
  return (
    <form
      className="stack"
      onChange={result.reset}
      onSubmit={submitted((values, data) => result.mutate([values("keys"), data]))}
    >
      {children}
      <TextArea
        label="Verifier key"
        name="keys"
        required
        placeholder="name+id+key"
        hint="Bring the key that you were given before. One that this page shows you now proves nothing against the cluster."
      />
      <div className="row">
        <button type="submit" className="primary">
          Verify
        </button>
      </div>
      {result.error && (
        <Notice tone="bad">
          <strong>Not verified.</strong> <Text>{sentence(result.error.message)}</Text>
        </Notice>
      )}
      {result.data}
    </form>
  );
}

function Proven({ record }: { record: ProvenRecord }) {
  return (
    <>
      <Notice tone="good">
        <strong>Verified.</strong> Your key has signed a log that holds this entry. That covers what is listed here;
        names and arguments are in the entry's encrypted part.
      </Notice>
      <Facts>
        {[
          ["Entry", `${record.id} (${record.kind})`],
          ["Verdict", record.verdict],
          ["Time", record.at && <Time at={record.at} full />],
          ["Log", <Text key="log">{`${record.origin}, ${record.treeSize} entries`}</Text>],
          ["Leaf hash", <code key="hash">{record.leafHash}</code>],
        ]}
      </Facts>
    </>
  );
}

export function Verify() {
  async function verify(keys: string, data: FormData) {
    // `File.text()` would drop a byte order mark and repair broken bytes, and so hide a change.
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(
      await (data.get("file") as File).arrayBuffer(),
    );
    if (text.startsWith("c2sp.org/")) return <Proven record={verifyProof(text, parseKeys(keys))} />;
    const { facts, sections } = verifyReport(text, parseKeys(keys));
    const stated = facts.filter((fact) => !fact.startsWith("log ")).map((fact) => /^(\S*) ?(.*)$/.exec(fact) ?? []);
    return (
      <>
        <Notice tone="good">
          <strong>Verified.</strong> All {sections.length} sections of the report are as your key has signed them.
        </Notice>
        <Facts>{stated.map(([, name = "", value]) => [name, <Text key={name}>{value}</Text>])}</Facts>
      </>
    );
  }
  return (
    <Card title="Verify a report or a proof">
      <p className="muted">Your browser does the check. It sends nothing, and needs no cluster.</p>
      <VerifyForm verify={verify}>
        <Input label="File" name="file" type="file" required />
      </VerifyForm>
    </Card>
  );
}

/** Fetches the proof of an entry, and checks that it is about what the page shows. */
export function Prove({ entry }: { entry: Schemas["EntryView"] }) {
  const id = entry.decision_id;
  async function read() {
    const { receipt, leaf } = await ok(
      api.GET("/v1/audit/receipts/{decision_id}", { params: { path: { decision_id: id } } }),
    );
    return withLeaf(receipt, leaf);
  }
  async function verify(proof: string, keys: string) {
    const record = verifyProof(proof, parseKeys(keys));
    const isSame =
      record.id === id && record.leafHash === entry.leaf_hash && record.verdict === entry.decision?.verdict;
    if (!isSame) throw new Error("The proof is about something else than this page shows");
    return <Proven record={record} />;
  }
  return (
    <Loaded from={useRead(["receipt", id], read, { every: false })}>
      {(proof) => (
        <>
          <VerifyForm verify={(keys) => verify(proof, keys)} />
          <button type="button" onClick={() => download(`${id}.tlog-proof`, "text/plain", [proof])}>
            Save the proof
          </button>
        </>
      )}
    </Loaded>
  );
}
