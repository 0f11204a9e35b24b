// Verifies reports and proofs in the browser, using a verifier key that the auditor supplies. No data is uploaded.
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

/** A form that verifies its input against a verifier key. The result is cleared whenever a field changes. */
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
        hint="Use a key that you received earlier. A key shown by this cluster now cannot prove that it is honest."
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
        <strong>Verified.</strong> This record is included in an audit log that matches your verifier key. The proof
        covers the fields below. Names and arguments are in the record's encrypted body.
      </Notice>
      <Facts>
        {[
          ["Record", `${record.id} (${record.kind})`],
          ["Verdict", record.verdict],
          ["Time", record.at && <Time at={record.at} full />],
          ["Log", <Text key="log">{`${record.origin}, ${record.treeSize} records`}</Text>],
          ["Record hash", <code key="hash">{record.leafHash}</code>],
        ]}
      </Facts>
    </>
  );
}

export function Verify() {
  async function verify(keys: string, data: FormData) {
    // Do not use `File.text()`: it drops a byte order mark and replaces invalid UTF-8, which could hide tampering.
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(
      await (data.get("file") as File).arrayBuffer(),
    );
    if (text.startsWith("c2sp.org/")) return <Proven record={verifyProof(text, parseKeys(keys))} />;
    const { facts, sections } = verifyReport(text, parseKeys(keys));
    const stated = facts.filter((fact) => !fact.startsWith("log ")).map((fact) => /^(\S*) ?(.*)$/.exec(fact) ?? []);
    return (
      <>
        <Notice tone="good">
          <strong>Verified.</strong> All {sections.length} sections of the report are unchanged, and the signature
          matches your verifier key.
        </Notice>
        <Facts>{stated.map(([, name = "", value]) => [name, <Text key={name}>{value}</Text>])}</Facts>
      </>
    );
  }
  return (
    <Card title="Verify a report or proof">
      <p className="muted">Verification runs in your browser and works offline. The file is not uploaded.</p>
      <VerifyForm verify={verify}>
        <Input label="File" name="file" type="file" required />
      </VerifyForm>
    </Card>
  );
}

/** Fetches a record's inclusion proof, and verifies that it is valid and matches the record shown on the page. */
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
    if (!isSame) throw new Error("The proof does not match the record shown on this page");
    return <Proven record={record} />;
  }
  return (
    <Loaded from={useRead(["receipt", id], read, { every: false })}>
      {(proof) => (
        <>
          <VerifyForm verify={(keys) => verify(proof, keys)} />
          <button type="button" onClick={() => download(`${id}.tlog-proof`, "text/plain", [proof])}>
            Download proof
          </button>
        </>
      )}
    </Loaded>
  );
}
