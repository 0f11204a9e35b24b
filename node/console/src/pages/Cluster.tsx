// The cluster status page: the health of nodes, partitions and backups, fault tolerance, and recommended next steps.
import { api, ok, type Schemas, useRead } from "../api/client";
import { useStatus } from "../api/reads";
import { Badge } from "../components/Badge";
import { Healthy } from "../components/Healthy";
import { Card, Page, Snippet } from "../components/Layout";
import { Loaded } from "../components/Loaded";
import { Table } from "../components/Table";
import { Relative } from "../components/Time";
import { useCaller } from "../lib/caller";
import { count, number, sentence } from "../lib/format";

type Status = Schemas["ClusterStatus"];

export function Cluster() {
  const { tenant } = useCaller();
  return (
    <Page title="Cluster" lead="Health of the whole cluster, as reported by the node that you are connected to.">
      <Loaded from={useStatus()}>
        {(status) => (
          <>
            {status.condition === "healthy" && <Healthy status={status} />}
            {tenant ? (
              <p className="muted">
                Node and region details require read access to all tenants. If your agents are not receiving decisions,
                contact your cluster administrator.
              </p>
            ) : (
              <Details status={status} />
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Details({ status }: { status: Status }) {
  const regions = [...new Set(status.nodes.map((node) => node.region))];
  return (
    <>
      {(status.details.length > 0 || status.next_command) && (
        <Card title="Next steps" actions={<a href="/docs/operations/runbook.html">Runbook</a>}>
          <p className="muted">The cluster is at degradation level {status.level}.</p>
          {status.next_command && <Snippet label="Recommended command">{status.next_command}</Snippet>}
          <ul className="list">
            {status.details.map((detail) => (
              <li key={detail}>{sentence(detail)}</li>
            ))}
          </ul>
        </Card>
      )}
      <div className="regions">
        {regions.map((region) => (
          <Card key={region} title={region}>
            {status.nodes
              .filter((node) => node.region === region)
              .map((node) => (
                <Node key={node.id} node={node} isCurrent={node.id === status.reported_by} />
              ))}
          </Card>
        ))}
      </div>
      {status.moves > 0 && <Moves />}
      <Backup />
      <Card title="Homes">
        <Table
          rows={status.homes}
          rowKey={(home) => home.name}
          empty="No homes yet."
          columns={[
            { title: "Home", cell: (home) => <strong>{home.name}</strong> },
            { title: "Leader region", cell: (home) => home.region },
            { title: "Data residency", cell: (home) => home.residency.join(", ") || "any region" },
            { title: "Fault tolerance", cell: (home) => home.survival },
          ]}
        />
      </Card>
      <Card title="Partitions">
        <Table
          rows={status.partitions}
          rowKey={(partition) => partition.id}
          empty="No partitions yet."
          columns={[
            {
              title: "Partition",
              cell: ({ id, home }) => `${id} · ${home || "control group"}`,
            },
            {
              title: "Leader",
              cell: ({ leader, unavailable_reason }) =>
                leader ? (
                  <>
                    node {leader}
                    {unavailable_reason && <small>{unavailable_reason}</small>}
                  </>
                ) : (
                  <Badge tone="bad">no leader</Badge>
                ),
            },
            {
              title: "Healthy replicas",
              cell: ({ healthy_replicas, replicas }) => (
                <Badge
                  tone={
                    healthy_replicas.length === replicas.length
                      ? "good"
                      : 2 * healthy_replicas.length > replicas.length
                        ? "warn"
                        : "bad"
                  }
                >{`${healthy_replicas.length} of ${replicas.length}`}</Badge>
              ),
            },
            { title: "Nodes", cell: ({ replicas }) => replicas.join(", ") },
            {
              title: "Audit records",
              kind: "number",
              cell: ({ leaves, reachable_replicas }) => (reachable_replicas.length > 0 ? number(leaves) : "?"),
            },
          ]}
        />
      </Card>
    </>
  );
}

function Node({ node, isCurrent }: { node: Schemas["NodeStatus"]; isCurrent: boolean }) {
  const state = !node.pid ? "down" : !node.ready ? "not ready" : node.state === "up" ? "ready" : node.state;
  return (
    <div>
      <p className="card-head">
        <strong>
          Node {node.id}
          {node.zone && ` · ${node.zone}`}
          {isCurrent && " (this node)"}
        </strong>
        <Badge tone={state === "not ready" ? "warn" : state === "down" ? "bad" : undefined}>{state}</Badge>
      </p>
      <p className="muted">{node.http}</p>
      <p className="muted">
        {node.started_ms && (
          <>
            Leads {count(node.leader_of.length, "partition")}, started <Relative at={node.started_ms * 1e6} />
          </>
        )}
        {node.unreachable_since_ms && (
          <>
            Last seen <Relative at={node.unreachable_since_ms * 1e6} />
          </>
        )}
      </p>
    </div>
  );
}

function Backup() {
  return (
    <Card title="Backup" actions={<a href="/docs/operations/backups.html">About backups</a>}>
      <Loaded from={useRead(["backup"], () => ok(api.GET("/v1/backup")))}>
        {({ url, verified_ns, partitions }) => {
          if (!url) {
            return <p>No backup is configured. The cluster cannot be restored if all of its disks are lost.</p>;
          }
          const failing = partitions.filter((partition) => partition.problem || !partition.until_ns);
          return (
            <>
              <p>
                {failing.length > 0 ? <Badge tone="bad">lagging</Badge> : <Badge tone="good">up to date</Badge>} {url}
              </p>
              <p className="muted">
                {failing.length === 0 && (
                  <>
                    Complete as of <Relative at={Math.min(...partitions.map((one) => Number(one.until_ns)))} />.{" "}
                  </>
                )}
                {verified_ns ? (
                  <>
                    Last verified <Relative at={Number(verified_ns)} />
                  </>
                ) : (
                  "Never verified"
                )}
                .
              </p>
              <ul className="list">
                {failing.map(({ partition, problem }) => (
                  <li key={partition}>
                    Partition {partition}: {problem ?? "the first backup is in progress"}.
                  </li>
                ))}
              </ul>
            </>
          );
        }}
      </Loaded>
    </Card>
  );
}

function Moves() {
  return (
    <Card title="Replica moves">
      <Loaded from={useRead(["members"], () => ok(api.GET("/v1/members")))}>
        {({ moves }) => (
          <Table
            rows={moves}
            rowKey={(move) => `${move.partition} ${move.step}`}
            empty="All moves are complete."
            columns={[
              { title: "Partition", kind: "tight", cell: (move) => move.partition },
              { title: "Nodes", cell: (move) => `${move.from.join(", ") || "new"} → ${move.to.join(", ")}` },
              { title: "Step", kind: "tight", cell: (move) => <Badge>{move.step}</Badge> },
              { title: "Waiting for", cell: (move) => move.waiting_for },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
