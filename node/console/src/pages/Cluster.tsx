// What is down, what does the cluster survive, and what do I do now?
import { api, ok, type Schemas, useRead } from "../api/client";
import { useStatus } from "../api/reads";
import { Badge } from "../components/Badge";
import { Card, Notice, Page, Snippet } from "../components/Layout";
import { Loaded } from "../components/Loaded";
import { Table } from "../components/Table";
import { Relative } from "../components/Time";
import { useCaller } from "../lib/caller";
import { count, number, sentence } from "../lib/format";

type Status = Schemas["ClusterStatus"];

export function Cluster() {
  const { tenant } = useCaller();
  return (
    <Page title="Cluster" lead="Any node answers for the whole cluster.">
      <Loaded from={useStatus()}>
        {(status) => (
          <>
            {status.condition === "healthy" && (
              <Notice tone="good">
                <strong>{sentence(status.summary)}</strong> {status.survival && `The cluster ${status.survival}.`}
              </Notice>
            )}
            {tenant ? (
              <p className="muted">
                Nodes and regions are shown to those who may read all tenants. If agents wait, tell the people who run
                the cluster.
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
        <Card title="What to do now" actions={<a href="/docs/operations/runbook.html">Runbook</a>}>
          <p className="muted">The cluster is at degradation level {status.level}.</p>
          {status.next_command && <Snippet label="The next command">{status.next_command}</Snippet>}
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
                <Node key={node.id} node={node} isAsked={node.id === status.reported_by} />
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
          empty="The cluster has no home yet."
          columns={[
            { title: "Home", cell: (home) => <strong>{home.name}</strong> },
            { title: "Decides in", cell: (home) => home.region },
            { title: "Data stays in", cell: (home) => home.residency.join(", ") || "any region" },
            { title: "Now", cell: (home) => home.survival },
          ]}
        />
      </Card>
      <Card title="Partitions">
        <Table
          rows={status.partitions}
          rowKey={(partition) => partition.id}
          empty="The cluster has no partition yet."
          columns={[
            { title: "Partition", cell: ({ id, home }) => `${id} · ${home || (id === 0 ? "bootstrap" : "rules")}` },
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
              title: "Copies",
              cell: ({ reachable_replicas, replicas }) => (
                <Badge
                  tone={
                    reachable_replicas.length === replicas.length
                      ? "good"
                      : 2 * reachable_replicas.length > replicas.length
                        ? "warn"
                        : "bad"
                  }
                >{`${reachable_replicas.length} of ${replicas.length}`}</Badge>
              ),
            },
            { title: "On nodes", cell: ({ replicas }) => replicas.join(", ") },
            {
              title: "Entries",
              kind: "number",
              cell: ({ leaves, reachable_replicas }) => (reachable_replicas.length > 0 ? number(leaves) : "?"),
            },
          ]}
        />
      </Card>
    </>
  );
}

function Node({ node, isAsked }: { node: Schemas["NodeStatus"]; isAsked: boolean }) {
  const state = !node.pid ? "gone" : !node.ready ? "not ready" : node.state === "up" ? "ready" : node.state;
  return (
    <div>
      <p className="card-head">
        <strong>
          Node {node.id}
          {node.zone && ` · ${node.zone}`}
          {isAsked && " (this one)"}
        </strong>
        <Badge tone={state === "not ready" ? "warn" : undefined}>{state}</Badge>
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
            Last heard <Relative at={node.unreachable_since_ms * 1e6} />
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
            return <p>The cluster has no backup. Nothing brings it back if all its disks are lost.</p>;
          }
          const failing = partitions.filter((partition) => partition.problem || !partition.until_ns);
          return (
            <>
              <p>
                {failing.length > 0 ? <Badge tone="bad">behind</Badge> : <Badge tone="good">up to date</Badge>} {url}
              </p>
              <p className="muted">
                {failing.length === 0 && (
                  <>
                    It had everything <Relative at={Math.min(...partitions.map((one) => Number(one.until_ns)))} />.{" "}
                  </>
                )}
                It was{" "}
                {verified_ns ? (
                  <>
                    verified <Relative at={Number(verified_ns)} />
                  </>
                ) : (
                  "never verified"
                )}
                .
              </p>
              <ul className="list">
                {failing.map(({ partition, problem }) => (
                  <li key={partition}>
                    Partition {partition}: {problem ?? "its first backup is being written"}.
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
    <Card title="Moves">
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
              { title: "Waits for", cell: (move) => move.waiting_for },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
