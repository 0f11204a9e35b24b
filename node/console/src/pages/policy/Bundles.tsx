// The bundles that the cluster keeps: earlier ones, and candidates.
import { api, ok, type Schemas, useChange } from "../../api/client";
import { Badge } from "../../components/Badge";
import { ChangeButton, unacknowledged } from "../../components/Form";
import { Card } from "../../components/Layout";
import { Failure, Loaded } from "../../components/Loaded";
import { Table } from "../../components/Table";
import { useTenant } from "../../lib/caller";
import { number } from "../../lib/format";
import { ActivateButton } from "./Activate";
import type { Draft } from "./draft";
import { short, useBundles, useMayChange } from "./reads";

export function Bundles({ draft, onOpen }: { draft: Draft; onOpen: (text: string) => void }) {
  const [tenant, mayChange] = [useTenant(), useMayChange()];
  const params = (digest: string) => ({ params: { path: { digest }, query: { tenant } } });
  const open = async (digest: string) => void onOpen((await ok(api.GET("/v1/policies/{digest}", params(digest)))).text);
  const opening = useChange(open);
  const buttons = ({ digest, state }: Schemas["BundleSummary"]) => (
    <>
      {draft.isChanged ? (
        <ChangeButton
          label="Open in editor"
          className="small"
          title={`Open bundle ${short(digest)}`}
          confirm="Replace the draft"
          isDangerous
          change={() => open(digest)}
        >
          <p>It takes the place of your draft in the editor. Nothing changes for agents.</p>
        </ChangeButton>
      ) : (
        <button type="button" className="small" onClick={() => opening.mutate(digest)}>
          Open in editor
        </button>
      )}
      {mayChange && state !== "active" && <ActivateButton label="Activate" className="small" source={{ digest }} />}
      {mayChange && state === "stored" && (
        <ChangeButton
          label="Remove"
          className="small"
          title={`Remove bundle ${short(digest)}`}
          confirm="Remove now"
          isDangerous
          change={async () => unacknowledged(await ok(api.DELETE("/v1/policies/{digest}", params(digest))))}
        >
          <p>Its text is deleted from the cluster. It decides for no agent, so no verdict changes.</p>
        </ChangeButton>
      )}
    </>
  );
  return (
    <Card title="Stored bundles">
      <Failure error={opening.error} />
      <Loaded from={useBundles()}>
        {({ bundles }) => (
          <Table
            rows={bundles}
            rowKey={(bundle) => bundle.digest + bundle.state}
            empty="No bundle is stored. A draft is stored when it is activated."
            columns={[
              { title: "Bundle", cell: ({ digest }) => <code title={digest}>{short(digest)}</code> },
              { title: "State", cell: ({ state }) => <Badge>{state}</Badge> },
              { title: "Rules", kind: "number", cell: ({ rules }) => number(rules) },
              { title: "Revision", kind: "number", cell: ({ since }) => since },
              { title: "Actions", kind: "actions", cell: buttons },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
