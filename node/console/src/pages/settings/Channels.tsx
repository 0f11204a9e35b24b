// Where notifications go, and whether they arrive.
import { useState } from "react";
import { Link } from "wouter";
import { api, ok, type Schemas, useRead } from "../../api/client";
import { Badge } from "../../components/Badge";
import { ChangeButton, Input, listOf, Select, TenantField, unacknowledged, type Values } from "../../components/Form";
import { Card, Notice, Snippet } from "../../components/Layout";
import { Incomplete, isComplete, Loaded } from "../../components/Loaded";
import { Table } from "../../components/Table";
import { Text } from "../../components/Text";
import { Time } from "../../components/Time";
import { address } from "../../lib/address";
import { useMay, useTenant } from "../../lib/caller";
import { count, number } from "../../lib/format";
import { Checkbox } from "./shared";

type Channel = Schemas["ChannelView"];
type Kind = Schemas["ChannelKind"];

const KINDS: Record<Kind, { label: string; field: string; example: string }> = {
  webhook: { label: "Webhook", field: "Address of the receiver", example: "https://ops.example.org/nethical" },
  slack: {
    label: "Slack",
    field: "Address of Slack's incoming webhook",
    example: "https://hooks.slack.com/services/…",
  },
  mail: { label: "Mail", field: "Address of the mail server", example: "smtp://user:password@host:587" },
};

const EVENTS: Record<Exclude<Schemas["EventType"], "channel.test">, string> = {
  "approval.opened": "An approval waits",
  "approval.expiring": "An approval expires soon",
  "approval.decided": "An approval was answered",
  "approval.expired": "An approval has expired",
  "hold.placed": "A hold was placed",
  "hold.lifted": "A hold was lifted",
  "agent.quarantined": "An agent was stopped",
  "agent.terminated": "An agent was terminated",
  "agent.released": "An agent was released",
  "limit.warning": "A budget is nearly spent",
  "limit.exhausted": "A budget is spent",
  "alarm.raised": "An alarm was raised",
  "policy.activated": "A policy came into force",
  "action.notify": "A rule asks to notify",
  "cluster.degraded": "The cluster is degraded",
  "cluster.recovered": "The cluster has recovered",
};

const COUNTS = [
  ["Delivered", "delivered"],
  ["Waiting", "waiting"],
  ["Failed", "failed"],
] as const;

function list(tenant: string | undefined) {
  return ok(api.GET("/v1/channels", { params: { query: { tenant } } }));
}

async function put(values: Values, data: FormData, old?: Channel) {
  const [name, tenant] = [old?.name ?? values("name"), old?.tenant ?? values("tenant")];
  const events = data.getAll("events") as Schemas["EventType"][];
  if (!values("all") && events.length === 0) throw new Error("Choose at least one event");
  if (!old && (await list(tenant || undefined)).channels.some((each) => each.name === name && each.tenant === tenant))
    throw new Error("A channel of this name exists");
  const receiver = {
    kind: values("kind") as Kind,
    url: values("url"),
    from: values("from") || undefined,
    to: listOf(values("to")),
  };
  const body = {
    name,
    tenant: tenant || undefined,
    ...receiver,
    events,
    approvers: listOf(values("approvers")),
    arguments: !!values("arguments"),
  };
  const answer = await ok(api.PUT("/v1/channels", { body }));
  if (!answer.secret) return unacknowledged(answer);
  return (
    <>
      <Notice tone="warn">Copy the secret now. Nobody can see it again.</Notice>
      <Snippet label="The webhook's secret">{answer.secret}</Snippet>
      <p>
        With it, the receiver checks that a request comes from this cluster.{" "}
        <a href="/docs/how-to/notifications.html#webhooks" target="_blank" rel="noreferrer">
          How to check
        </a>
      </p>
      {unacknowledged(answer)}
    </>
  );
}

export function Channels() {
  const [tenant, mayManage] = [useTenant(), useMay("manage")];
  const channels = useRead(["channels", tenant], () => list(tenant));
  const button = mayManage && (
    <ChangeButton label="Add channel" className="primary" title="Add a channel" confirm="Add" change={put}>
      <ChannelFields />
    </ChangeButton>
  );
  return (
    <Card title="Channels" actions={button}>
      <p className="muted">
        A channel tells people or programs that an approval waits, an agent was stopped or a budget ends.
      </p>
      <Loaded from={channels}>
        {(answer) => (
          <>
            <Incomplete of={[answer]} />
            <Table
              rows={answer.channels}
              rowKey={(channel) => JSON.stringify([channel.tenant, channel.name])}
              empty={
                tenant ? "This tenant has no channel of its own." : "There is no channel yet, so nobody is notified."
              }
              columns={[
                {
                  title: "Channel",
                  cell: ({ name, kind, host }) => (
                    <>
                      <strong>
                        <Text>{name}</Text>
                      </strong>
                      <small>
                        {KINDS[kind].label} to <Text>{host}</Text>
                      </small>
                    </>
                  ),
                },
                { title: "Events", cell: (channel) => <Events {...channel} /> },
                { title: "State", cell: (channel) => <State channel={channel} isKnown={isComplete(answer)} /> },
                ...COUNTS.map(([title, field]) => ({
                  title,
                  kind: "number" as const,
                  cell: (channel: Channel) =>
                    isComplete(answer) ? number(channel[field]) : channel[field] ? `≥ ${number(channel[field])}` : "?",
                })),
                mayManage && { title: "Actions", kind: "actions", cell: (channel) => <Buttons channel={channel} /> },
              ]}
            />
          </>
        )}
      </Loaded>
    </Card>
  );
}

function Events({ events, tenant, approvers }: Channel) {
  return (
    <>
      {events.length === 0 ? (
        "All events"
      ) : events.length < 3 ? (
        events.join(", ")
      ) : (
        <details>
          <summary>{count(events.length, "event")}</summary>
          {events.join(", ")}
        </details>
      )}
      <small>
        of <Text>{tenant || "all tenants"}</Text>
      </small>
      {approvers.length > 0 && (
        <small>
          Approvals for <Text>{approvers.join(", ")}</Text>
        </small>
      )}
    </>
  );
}

function State({ channel: { disabled, error, delivered, failures }, isKnown }: { channel: Channel; isKnown: boolean }) {
  const tenant = useTenant();
  const [word, tone] = disabled
    ? (["switched off", "bad"] as const)
    : error
      ? (["failing", "bad"] as const)
      : !isKnown
        ? (["not known", "plain"] as const)
        : delivered > 0
          ? (["working", "good"] as const)
          : (["no event yet", "plain"] as const);
  return (
    <>
      <Badge tone={tone}>{word}</Badge>
      {disabled && <small>The receiver says that it is gone. Nothing is sent until the channel is saved again.</small>}
      {error && (
        <small>
          <Text>{error}</Text>
        </small>
      )}
      {failures.length > 0 && (
        <details>
          <summary>Last failures</summary>
          <ul className="list">
            {[...new Map(failures.map((failure) => [failure.entry, failure])).values()].map(({ entry, at, error }) => (
              <li key={entry}>
                <Link href={address(`/decisions/${entry}`, { tenant })}>
                  <Time at={at} />
                </Link>
                <small>
                  <Text>{error}</Text>
                </small>
              </li>
            ))}
          </ul>
        </details>
      )}
    </>
  );
}

function Buttons({ channel }: { channel: Channel }) {
  const { name, host } = channel;
  const params = { path: { name }, query: { tenant: channel.tenant || undefined } };
  async function test() {
    const { delivered, error } = await ok(api.POST("/v1/channels/{name}/test", { params }));
    if (!delivered) throw new Error(`The test did not arrive: ${error ?? "the reason is not known"}`);
    return <Notice tone="good">The receiver has accepted the test.</Notice>;
  }
  return (
    <>
      <ChangeButton label="Send test" className="small" title={`Test channel ${name}`} confirm="Send now" change={test}>
        <p>
          The cluster sends a test event to <Text>{host}</Text>, and waits for the answer.
        </p>
      </ChangeButton>
      <ChangeButton
        label="Edit"
        className="small"
        title={`Edit channel ${name}`}
        confirm="Save"
        change={(values, data) => put(values, data, channel)}
      >
        <ChannelFields channel={channel} />
      </ChangeButton>
      <ChangeButton
        label="Remove"
        className="small"
        title={`Remove channel ${name}`}
        confirm="Remove now"
        isDangerous
        change={async () => unacknowledged(await ok(api.DELETE("/v1/channels/{name}", { params })))}
      >
        <p>It gets no more events. Those that wait for it are dropped.</p>
      </ChangeButton>
    </>
  );
}

function ChannelFields({ channel }: { channel?: Channel }) {
  const [kind, setKind] = useState(channel?.kind ?? "webhook");
  const kinds = Object.entries(KINDS).map(([name, { label }]) => [name, label] as const);
  const hint = `It is stored encrypted and never shown again${channel ? ", so enter it once more" : ""}.`;
  return (
    <>
      {!channel && <Input label="Name" name="name" required placeholder="on-call" />}
      {!channel && <TenantField all="All tenants, and the cluster itself" />}
      <Select
        label="Kind"
        name="kind"
        value={kind}
        options={kinds}
        onChange={(event) => setKind(event.target.value as Kind)}
      />
      <Input label={KINDS[kind].field} name="url" type="url" required placeholder={KINDS[kind].example} hint={hint} />
      {kind === "mail" && <Input label="Sender" name="from" required placeholder="nethical@example.org" />}
      {kind === "mail" && <Input label="Recipients" name="to" required hint="Put commas between several." />}
      <EventFields chosen={channel?.events ?? []} />
      <Input
        label="Groups of approvers"
        name="approvers"
        defaultValue={channel?.approvers.join(", ")}
        hint="Optional. It then gets only the approvals that rules leave to these groups."
      />
      <Checkbox name="arguments" defaultChecked={channel?.arguments}>
        Include the arguments of actions, with secrets and personal data masked
      </Checkbox>
    </>
  );
}

function EventFields({ chosen }: { chosen: string[] }) {
  const [isAll, setAll] = useState(chosen.length === 0);
  return (
    <fieldset>
      <legend>Events</legend>
      <Checkbox name="all" checked={isAll} onChange={(event) => setAll(event.target.checked)}>
        All events
      </Checkbox>
      {!isAll && (
        <div className="choices">
          {Object.entries(EVENTS).map(([event, label]) => (
            <Checkbox key={event} name="events" value={event} defaultChecked={chosen.includes(event)}>
              {label}
            </Checkbox>
          ))}
        </div>
      )}
    </fieldset>
  );
}
