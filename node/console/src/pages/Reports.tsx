// The page for creating signed audit reports, and for verifying reports and proofs.
import { Link } from "wouter";
import { api, ok, useChange, useRead } from "../api/client";
import { Input, submitted, TenantField, type Values } from "../components/Form";
import { Card, Notice, Page, Snippet } from "../components/Layout";
import { Failure, Loaded } from "../components/Loaded";
import { Text } from "../components/Text";
import { download } from "../lib/download";
import { Verify } from "./Verify";

const DAY_MS = 86_400_000;
const dateOf = (ms: number) => new Date(ms).toISOString().slice(0, 10);

export function Reports() {
  const keys = useRead(["verifier keys"], () => ok(api.GET("/v1/audit/keys")), { every: false });
  return (
    <Page title="Reports and proofs" lead="Signed evidence that an auditor can verify without trusting this cluster.">
      <div className="halves">
        <div className="stack">
          <MakeReport />
          <Card title="Cluster verifier key">
            <p className="muted">
              Send this public key to your auditor once, over a channel that they trust. They can use it to verify any
              report and the proof of any <Link href="/decisions">decision</Link>.
            </p>
            <Loaded from={keys}>
              {({ cluster_log }) => <Snippet label="Verifier key to copy">{cluster_log}</Snippet>}
            </Loaded>
          </Card>
        </div>
        <div className="stack">
          <Verify />
        </div>
      </div>
    </Page>
  );
}

function MakeReport() {
  const make = useChange(async (values: Values) => {
    const [tenant, from, last] = [values("tenant"), values("from"), values("last")];
    const end = Date.parse(last) + DAY_MS;
    const { html } = await ok(
      api.POST("/v1/reports", { body: { tenant, from, to: end < Date.now() ? dateOf(end) : undefined } }),
    );
    const name = `report-${tenant}-${from}-${last}.html`;
    download(name, "text/html", [html]);
    return name;
  });
  return (
    <Card title="Create a report">
      <p className="muted">
        A report is a signed, printable file. It covers totals, blocked actions, approvals and their approvers, holds,
        configuration changes and spend.
      </p>
      <form className="stack" onSubmit={submitted((values) => make.isPending || make.mutate(values))}>
        <div className="form-grid">
          <TenantField />
          <Input
            label="First day (UTC)"
            name="from"
            type="date"
            required
            defaultValue={dateOf(Date.now() - 30 * DAY_MS)}
          />
          <Input label="Last day (UTC)" name="last" type="date" required defaultValue={dateOf(Date.now())} />
        </div>
        <div className="row">
          <button type="submit" className="primary" aria-disabled={make.isPending}>
            {make.isPending ? "Creating report…" : "Download report"}
          </button>
        </div>
        <Failure error={make.error} />
        {make.data && (
          <Notice tone="good">
            Saved as <Text>{make.data}</Text>.
          </Notice>
        )}
      </form>
    </Card>
  );
}
