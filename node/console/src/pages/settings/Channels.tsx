// Settings for notification channels (webhook, Slack and email), with the delivery status of each channel.
import { useState } from "react";
import { Link } from "wouter";
import { api, ok, type Schemas } from "../../api/client";
import { readChannels, useChannels } from "../../api/reads";
import { Badge } from "../../components/Badge";
import { ChangeButton, Input, listOf, Select, TenantField, unacknowledged, type Values } from "../../components/Form";
import { Card, Notice, Snippet } from "../../components/Layout";
import { Incomplete, isComplete, Loaded } from "../../components/Loaded";
import { Table } from "../../components/Table";
import { Text } from "../../components/Text";
import { Time } from "../../components/Time";
import { address } from "../../lib/address";
import { useMay, useTenant } from "../../lib/caller";
import { count, number, sentence } from "../../lib/format";
import { Checkbox } from "./shared";

type Channel = Schemas["ChannelView"];
type Kind = Schemas["ChannelKind"];

const KINDS: Record<Kind, { label: string; field: string; example: string }> = {
  webhook: { label: "Webhook", field: "Webhook URL", example: "https://ops.example.org/nethical" },
  slack: {
    label: "Slack",
    field: "Slack incoming webhook URL",
    example: "https://hooks.slack.com/services/…",
  },
  mail: { label: "Email", field: "SMTP server URL", example: "smtp://user:password@host:587" },
};

const EVENTS: Record<Exclude<Schemas["EventType"], "channel.test">, string> = {
  "approval.opened": "Approval requested",
  "approval.expiring": "Approval about to expire",
  "approval.decided": "Approval decided",
  "approval.expired": "Approval expired",
  "hold.placed": "Hold placed",
  "hold.lifted": "Hold lifted",
  "agent.quarantined": "Agent put on hold",
  "agent.terminated": "Agent terminated",
  "user.quarantined": "User or session quarantined",
  "agent.released": "Agent released",
  "limit.warning": "Budget nearly exhausted",
  "limit.exhausted": "Budget exhausted",
  "alarm.raised": "Alarm raised",
  "policy.activated": "Policy activated",
  "action.notify": "Notify rule matched",
  "cluster.degraded": "Cluster degraded",
  "cluster.recovered": "Cluster recovered",
};

const COUNTS = [
  ["Delivered", "delivered"],
  ["Pending", "waiting"],
  ["Failed", "failed"],
] as const;

async function put(values: Values, data: FormData, old?: Channel) {
  const [name, tenant] = [old?.name ?? values("name"), old?.tenant ?? values("tenant")];
  const events = data.getAll("events") as Schemas["EventType"][];
  if (!values("all") && events.length === 0) throw new Error("Select at least one event");
  if (
    !old &&
    (await readChannels(tenant || undefined)).channels.some((each) => each.name === name && each.tenant === tenant)
  )
    throw new Error("A channel with this name already exists");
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
    region: values("region") || undefined,
    approvers: listOf(values("approvers")),
    arguments: !!values("arguments"),
  };
  const response = await ok(api.PUT("/v1/channels", { body }));
  const warnings = response.warnings.map((warning) => (
    <Notice key={warning} tone="warn">
      <Text>{sentence(warning)}</Text>
    </Notice>
  ));
  if (!response.secret && warnings.length === 0) return unacknowledged(response);
  if (!response.secret)
    return (
      <>
        <p>The channel was saved.</p>
        {warnings}
        {unacknowledged(response)}
      </>
    );
  return (
    <>
      <Notice tone="warn">Copy the secret now. It will not be shown again.</Notice>
      <Snippet label="Webhook signing secret">{response.secret}</Snippet>
      <p>
        The receiver uses this secret to verify that requests come from this cluster.{" "}
        <a href="/docs/how-to/notifications.html#webhooks" target="_blank" rel="noreferrer">
          How to verify signatures
        </a>
      </p>
      {warnings}
      {unacknowledged(response)}
    </>
  );
}

export function Channels() {
  const [tenant, mayManage] = [useTenant(), useMay("manage")];
  const channels = useChannels(tenant);
  const button = mayManage && (
    <ChangeButton label="Add channel" className="primary" title="Add a channel" confirm="Add" change={put}>
      <ChannelFields />
    </ChangeButton>
  );
  return (
    <Card title="Notification channels" actions={button}>
      <p className="muted">
        A channel sends notifications by webhook, Slack or email, for example when an action requires approval, an agent
        is put on hold or a budget is exhausted.
      </p>
      <Loaded from={channels}>
        {(response) => (
          <>
            <Incomplete of={[response]} />
            <Table
              rows={response.channels}
              rowKey={(channel) => JSON.stringify([channel.tenant, channel.name])}
              empty={tenant ? "This tenant has no channels." : "No channels yet, so no notifications are sent."}
              columns={[
                {
                  title: "Channel",
                  cell: ({ name, kind, host, region }) => (
                    <>
                      <strong>
                        <Text>{name}</Text>
                      </strong>
                      <small>
                        {KINDS[kind].label} to <Text>{region ? `${host} in ${region}` : host}</Text>
                      </small>
                    </>
                  ),
                },
                { title: "Events", cell: (channel) => <Events {...channel} /> },
                { title: "Status", cell: (channel) => <State channel={channel} isKnown={isComplete(response)} /> },
                ...COUNTS.map(([title, field]) => ({
                  title,
                  kind: "number" as const,
                  cell: (channel: Channel) =>
                    channel.inherited
                      ? "–"
                      : isComplete(response)
                        ? number(channel[field])
                        : channel[field]
                          ? `≥ ${number(channel[field])}`
                          : "?",
                })),
                mayManage && {
                  title: "Actions",
                  kind: "actions",
                  cell: (channel) =>
                    channel.inherited ? <small>Set by a cluster admin</small> : <Buttons channel={channel} />,
                },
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
        from <Text>{tenant || "all tenants"}</Text>
      </small>
      {approvers.length > 0 && (
        <small>
          Approvals for <Text>{approvers.join(", ")}</Text>
        </small>
      )}
    </>
  );
}

function State({ channel, isKnown }: { channel: Channel; isKnown: boolean }) {
  const { disabled, error, delivered, failures, inherited, withheld, withheld_homes } = channel;
  const tenant = useTenant();
  const [word, tone] = disabled
    ? (["disabled", "bad"] as const)
    : error
      ? (["failing", "bad"] as const)
      : !isKnown
        ? (["unknown", "plain"] as const)
        : inherited
          ? (["inherited", "plain"] as const)
          : delivered > 0
            ? (["working", "good"] as const)
            : (["no events yet", "plain"] as const);
  return (
    <>
      <Badge tone={tone}>{word}</Badge>
      {disabled && <small>The receiver returned HTTP 410 (Gone). Save the channel again to resume delivery.</small>}
      {error && (
        <small>
          <Text>{error}</Text>
        </small>
      )}
      {withheld_homes.length > 0 && (
        <small>
          <Badge tone="warn">restricted</Badge> Data residency keeps the events of{" "}
          <Text>{withheld_homes.join(", ")}</Text> from this channel.
        </small>
      )}
      {withheld > 0 && <small>{count(withheld, "event")} withheld because of data residency</small>}
      {failures.length > 0 && (
        <details>
          <summary>Recent failures</summary>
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
    if (!delivered) throw new Error(`The test event was not delivered: ${error ?? "unknown error"}`);
    return <Notice tone="good">The test event was delivered.</Notice>;
  }
  return (
    <>
      <ChangeButton label="Send test" className="small" title={`Test channel ${name}`} confirm="Send now" change={test}>
        <p>
          The cluster will send a test event to <Text>{host}</Text> and wait for the response.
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
        <p>This channel will receive no more events, and its undelivered events will be discarded.</p>
      </ChangeButton>
    </>
  );
}

function ChannelFields({ channel }: { channel?: Channel }) {
  const [kind, setKind] = useState(channel?.kind ?? "webhook");
  const kinds = Object.entries(KINDS).map(([name, { label }]) => [name, label] as const);
  const hint = `The URL is stored encrypted and is never displayed${channel ? ", so you must enter it again" : ""}.`;
  return (
    <>
      {!channel && <Input label="Name" name="name" required placeholder="on-call" />}
      {!channel && <TenantField all="All tenants and cluster events" />}
      <Select
        label="Type"
        name="kind"
        value={kind}
        options={kinds}
        onChange={(event) => setKind(event.target.value as Kind)}
      />
      <Input label={KINDS[kind].field} name="url" type="url" required placeholder={KINDS[kind].example} hint={hint} />
      {kind === "mail" && <Input label="Sender" name="from" required placeholder="nethical@example.org" />}
      {kind === "mail" && <Input label="Recipients" name="to" required hint="Separate addresses with commas." />}
      <Input
        label="Region"
        name="region"
        defaultValue={channel?.region}
        hint="Where the receiver stores messages. Events with a data residency rule are sent only to regions that it allows."
      />
      <EventFields chosen={channel?.events ?? []} />
      <Input
        label="Approver groups"
        name="approvers"
        defaultValue={channel?.approvers.join(", ")}
        hint="Optional. If set, the channel receives approval events only for these groups."
      />
      <Checkbox name="arguments" defaultChecked={channel?.arguments}>
        Include action arguments, with secrets and personal data masked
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
