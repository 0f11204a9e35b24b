// The overview page: cluster health, items that need attention, totals for the period, and the live feed of decisions.
import { Pause, Play } from "lucide-react";
import { useState } from "react";
import { Link } from "wouter";
import { api, ok, type Schemas, useRead } from "../api/client";
import { useFeed } from "../api/feed";
import { useApprovals, useChannels, useHolds, useObservedTenants, useStats, useStatus, useUsage } from "../api/reads";
import { EntryTable } from "../components/Entries";
import { Healthy } from "../components/Healthy";
import { Card, Notice, Page } from "../components/Layout";
import { Incomplete, isComplete, Loaded } from "../components/Loaded";
import { ObservedCard } from "../components/Observed";
import { type Period, PeriodPicker, usePeriod } from "../components/Period";
import { columnsOf, Plot, VERDICTS } from "../components/Plot";
import { Text } from "../components/Text";
import { Tile, Totals } from "../components/Tiles";
import { Relative, ZONE } from "../components/Time";
import { address } from "../lib/address";
import { useTenant } from "../lib/caller";
import { count, sentence } from "../lib/format";
import { Snippets } from "./Connect";

/** Minimum time span of the live chart, in seconds. The node collects these rates only while a feed is open. */
const LIVE_S_MIN = 20;
/** Maximum age of the alarms that the overview shows, in milliseconds. */
const ALARM_AGE_MS = 3_600_000;

export function Overview() {
  const [tenant, period] = [useTenant(), usePeriod("24h")];
  const [stats, feed] = [useStats({ tenant, from: period.from, step: period.step, timezone: ZONE }), useFeed(tenant)];
  const [approvals, holds] = [useApprovals(tenant), useHolds(tenant)];
  const listed = <Page extends object>(
    list: { data?: { pages: Page[] }; error: unknown; hasNextPage: boolean },
    items: (page: Page) => unknown[],
  ) => ({
    value: list.error ? undefined : list.data?.pages.flatMap(items).length,
    isLowerBound: list.hasNextPage || !isComplete(...(list.data?.pages ?? [])),
  });
  return (
    <Page title="Overview" actions={<PeriodPicker period={period} />}>
      <Health tenant={tenant} period={period} stats={stats.data} />
      <Attention tenant={tenant} />
      <div className="tiles">
        <Tile
          label="Pending approvals"
          tone="warn"
          href={address("/approvals", { tenant })}
          {...listed(approvals, (page) => page.approvals)}
        />
        <Tile label="Active holds" href={address("/holds", { tenant })} {...listed(holds, (page) => page.holds)} />
        <Totals
          stats={stats}
          filter={{ tenant, from: period.from }}
          spend={address("/spend", { tenant, period: period.name })}
        />
      </div>
      <ObservedCard from={period.from} label={period.label} />
      {feed.data?.decisions.length === 0 && isComplete(feed.data) ? (
        <Card title="No decisions yet">
          <p>Send your first action. Its decision will appear here immediately.</p>
          <Snippets />
        </Card>
      ) : (
        <div className="halves">
          <Card title="Decisions per second, live">
            <Loaded from={{ data: feed.data, error: feed.data ? null : feed.error }}>
              {({ rates }) => <Plot title="Decisions per second" series={VERDICTS} columns={liveColumns(rates)} />}
            </Loaded>
          </Card>
          <Card title={`Decisions, last ${period.label}`}>
            <Loaded from={stats}>
              {(stats) => (
                <>
                  <Incomplete of={[stats]} />
                  <Plot
                    title="Decisions"
                    series={VERDICTS}
                    columns={columnsOf(stats, period, { tenant, kind: "decision" }, (row) =>
                      row ? [row.allowed, row.escalated, row.blocked] : [0, 0, 0],
                    )}
                  />
                </>
              )}
            </Loaded>
          </Card>
        </div>
      )}
      <LiveFeed feed={feed} tenant={tenant} />
    </Page>
  );
}

function liveColumns(rates: Schemas["LiveFeed"]["rates"]) {
  const length = Math.max(LIVE_S_MIN, rates.length);
  return Array.from({ length }, (_, at) => {
    const age = length - 1 - at;
    return { label: age === 0 ? "now" : `${age + 1} s ago`, values: rates.at(-1 - age) ?? null };
  });
}

/**
 * Shows the cluster's health, failing notification channels, and approvals that expired unanswered. The health is green
 * only if both lists are known to be empty.
 */
function Health({
  tenant,
  period,
  stats,
}: {
  tenant: string | undefined;
  period: Period;
  stats?: Schemas["StatsView"];
}) {
  const status = useStatus();
  const isObserving = useObservedTenants(tenant).length > 0;
  const channels = useChannels(tenant);
  const expired = useApprovals(tenant, "expired");
  const pages = expired.data?.pages ?? [];
  const failing = channels.data?.channels.filter(({ error, disabled }) => error || disabled) ?? [];
  // An approval also expires if it was granted but never used. It then has all of its answers.
  const unanswered = pages
    .flatMap((page) => page.approvals)
    .filter((approval) => !approval.decided_in || approval.waiting_for?.length);
  // The list keeps an approval for an hour after it expired. Only the statistics count the earlier ones.
  const total = stats?.total.approvals_expired ?? 0;
  const hasEarlier = !!expired.data && total > pages.flatMap((page) => page.approvals).length;
  const error = channels.error ?? expired.error;
  const isKnown =
    channels.data && expired.data && !error && !expired.hasNextPage && isComplete(channels.data, ...pages);
  const isHealthy = status.data?.condition === "healthy" && !status.error;
  return (
    <>
      {failing.length > 0 && (
        <Notice tone="warn">
          <strong>Notifications are not being delivered to {count(failing.length, "channel")}.</strong>{" "}
          <Link href={address("/settings/channels", { tenant })}>View notification settings</Link>
          {failing.slice(0, 4).map((channel) => (
            <p key={`${channel.tenant} ${channel.name}`}>
              <Text>{`${channel.name} (${channel.tenant || "all tenants"}): ${channel.error ?? "disabled by the receiver"}`}</Text>
            </p>
          ))}
        </Notice>
      )}
      {unanswered.length > 0 && (
        <Notice tone="warn">
          <strong>
            {expired.hasNextPage && "At least "}
            {count(unanswered.length, "approval")} expired without an answer.
          </strong>{" "}
          The latest expired <Relative at={Math.max(...unanswered.map((approval) => approval.expires_at_ns))} />.{" "}
          <Link href={address("/approvals", { tenant, state: "expired" })}>View expired approvals</Link>
        </Notice>
      )}
      {hasEarlier && (
        <Notice tone="warn">
          <strong>
            {count(total, "approval")} expired unanswered or unused in the last {period.label}.
          </strong>{" "}
          <Link href={address("/decisions", { tenant, kind: "approval-decided", from: period.from })}>
            View their audit records
          </Link>
        </Notice>
      )}
      {isHealthy && error && (
        <Notice tone="warn">
          Notifications and expired approvals could not be checked. <Text>{sentence(error.message)}</Text>
        </Notice>
      )}
      {isHealthy && status.data && (
        <Healthy
          status={status.data}
          isAllClear={!!isKnown && !isObserving && !hasEarlier && failing.length + unanswered.length === 0}
        />
      )}
    </>
  );
}

/** Shows the alarms from the last hour, and the budgets that are exhausted or nearly so. */
function Attention({ tenant }: { tenant: string | undefined }) {
  const alarms = useRead(["alarms", tenant], () => ok(api.GET("/v1/alarms", { params: { query: { tenant } } })), {
    every: 10_000,
  });
  const recent = (alarms.data?.alarms ?? [])
    .filter((alarm) => Date.now() - alarm.last_ns / 1e6 < ALARM_AGE_MS)
    .reverse();
  const counters = useUsage(tenant, 1).data?.counters ?? [];
  return (
    <>
      {recent.length > 0 && (
        <Notice tone="bad">
          <details>
            <summary>
              <strong>{count(recent.length, "alarm")} in the last hour</strong>
            </summary>
            <ul className="list">
              {recent.map((alarm) => (
                <li key={alarm.tenant + alarm.pattern + alarm.first_ns}>
                  <Text>{`${alarm.tenant}: ${alarm.explanation}`}</Text> (<Relative at={alarm.last_ns} />)
                </li>
              ))}
            </ul>
          </details>
        </Notice>
      )}
      <Budgets state="exhausted" counters={counters} />
      <Budgets state="warning" counters={counters} />
    </>
  );
}

function Budgets({ state, counters }: { state: "warning" | "exhausted"; counters: Schemas["LimitUsage"][] }) {
  const tenant = useTenant();
  const names = counters
    .filter((counter) => counter.state === state)
    .map(({ limit }) => `${limit.id} (${limit.tenant})`);
  if (names.length === 0) return null;
  return (
    <Notice tone="warn">
      <strong>
        {count(names.length, "budget")} {state === "exhausted" ? "exhausted" : "at least 80% spent"}:
      </strong>{" "}
      <Text>{names.slice(0, 4).join(", ")}</Text>
      {names.length > 4 && " and others"}. <Link href={address("/spend", { tenant })}>View limits</Link>
    </Notice>
  );
}

function LiveFeed({ feed, tenant }: { feed: ReturnType<typeof useFeed>; tenant: string | undefined }) {
  const [paused, setPaused] = useState<typeof feed>();
  // The feed freezes while it is hovered or focused, so that a row does not move just before the user clicks it.
  const [frozen, setFrozen] = useState<typeof feed>();
  const freeze = () => setFrozen(frozen ?? (feed.data?.decisions.length ? feed : undefined));
  const actions = (
    <>
      <button type="button" className="small" onClick={() => setPaused(paused ? undefined : feed)}>
        {paused ? (
          <>
            <Play aria-hidden size={14} />
            Resume
          </>
        ) : (
          <>
            <Pause aria-hidden size={14} />
            Pause
          </>
        )}
      </button>
      <Link href={address("/decisions", { tenant })}>View all decisions</Link>
    </>
  );
  return (
    <Card title={paused || frozen ? "Latest decisions (paused)" : "Latest decisions"} actions={actions}>
      <Loaded from={paused ?? frozen ?? feed}>
        {(frame) => (
          // biome-ignore lint/a11y/noStaticElementInteractions: the handlers only pause the feed
          <div
            className="stack"
            onPointerMove={freeze}
            onFocus={freeze}
            onPointerLeave={() => setFrozen(undefined)}
            onBlur={() => setFrozen(undefined)}
          >
            <Incomplete of={[frame]} />
            <EntryTable rows={frame.decisions} isComplete={isComplete(frame)} empty="Waiting for the first action." />
          </div>
        )}
      </Loaded>
    </Card>
  );
}
