// One session as a conversation: its user, totals and messages, and each call with its result.

import { stringify } from "lossless-json";
import { Link } from "wouter";
import { type Schemas, useRead } from "../api/client";
import { actionOf, readEntries, useEntries, useHolds } from "../api/reads";
import { useSessionName } from "../api/sessionName";
import { Source } from "../components/Action";
import { toneOf } from "../components/Badge";
import { costOf, isUserId, Preview, rowOf, UserLink, Verdict, withoutPrefix } from "../components/Entries";
import { Harms } from "../components/Harms";
import { Card, Empty, Notice, Page } from "../components/Layout";
import { Incomplete, isComplete, Loaded, More } from "../components/Loaded";
import { describe, HoldButtons } from "../components/Stop";
import { Folded, Text } from "../components/Text";
import { Tile } from "../components/Tiles";
import { Relative, Time } from "../components/Time";
import { address, type Params, useParam } from "../lib/address";
import { useTenant } from "../lib/caller";
import { isUsage } from "../lib/calls";
import { observationOf, outcomeOf, type Turn, turnsOf } from "../lib/conversation";
import { COST_DECIMALS, money } from "../lib/format";

type Entry = Schemas["EntryView"];

/** Maximum number of pages that are searched for the settlements of a session. */
const SETTLEMENT_PAGES_MAX = 5;
/** Maximum number of charges that are summed. */
const CHARGES_MAX = 1_000;

export function Session() {
  const [tenant = "", [agent], [session = ""]] = [useTenant(), useParam("agent"), useParam("session")];
  const entries = useEntries({ tenant, session, order: "asc", limit: 100 }, 5_000);
  const records = (entries.data?.pages.flatMap((page) => page.entries) ?? []).filter((entry) => !isUsage(entry));
  const name = useSessionName(tenant, session);
  const named = records.flatMap((entry) => actionOf(entry)?.user ?? []);
  const users = [...new Map(named.map((user) => [`${user.verified} ${user.id}`, user])).values()];
  const settlements = useSettlements(tenant, records);
  const holds = useHolds(tenant);
  const active = (holds.data?.pages.flatMap((page) => page.holds) ?? []).filter((hold) => {
    if (hold.scope === "session") return hold.session === session;
    if (hold.scope === "user") return users.some(({ id }) => id === hold.user);
    if (hold.scope === "agent") return hold.agent === agent;
    return hold.scope === "tenant" || hold.scope === "all";
  });
  const lead = (
    <>
      <Text>{agent ? `Agent ${agent} in tenant ${tenant}` : tenant}</Text>
      {name !== session && <Text>{` · ${session}`}</Text>}
      {users.map((user, at) => (
        <span key={at}>
          {" "}
          · User <UserLink tenant={tenant} user={user} />
        </span>
      ))}
    </>
  );
  const back = agent ? { label: "Agent", href: address("/agents/show", { tenant, agent }) } : undefined;
  return (
    <Page
      title={`Session ${name}`}
      lead={lead}
      back={back}
      actions={<HoldButtons scope={{ scope: "session", tenant, session }} />}
    >
      {active.map((hold) => (
        <Notice key={`${hold.scope} ${hold.revision}`} tone="warn">
          <strong>{hold.effect === "block" ? "Blocked" : "Restricted"}</strong> by a hold on{" "}
          <Text>{hold.scope === "session" ? "this session" : describe(hold)}</Text>
          {hold.since_ns && (
            <>
              , placed <Relative at={hold.since_ns} />
            </>
          )}
          <Text>{(hold.by ? ` by ${hold.by}` : "") + (hold.reason ? `: ${hold.reason}` : "")}</Text>
        </Notice>
      ))}
      {entries.data && (
        <SessionTotals
          filter={{ tenant, session }}
          records={records}
          settlements={settlements}
          isPartial={entries.hasNextPage || !isComplete(...entries.data.pages)}
        />
      )}
      <Card title="Conversation">
        <Loaded from={entries}>
          {({ pages }) => (
            <>
              <Incomplete of={pages} />
              {records.length === 0 && isComplete(...pages) && !entries.hasNextPage && (
                <Empty>No actions were recorded in this session.</Empty>
              )}
              <ol className="timeline">
                {turnsOf(records).map((turn) => (
                  <Step
                    key={turn.entry.decision_id}
                    turn={turn}
                    agent={agent}
                    hasManyUsers={users.length > 1}
                    settlements={settlements}
                  />
                ))}
              </ol>
              <More of={entries} />
              {records.some((entry) => observationOf(entry)?.content === "[OMITTED]") && (
                <small>
                  By default, messages and results are not stored.{" "}
                  <a href="/docs/how-to/prompt-injection.html#investigate-an-attempt">How to store them</a>
                </small>
              )}
            </>
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

function isUnsettled({ decision_id, decision }: Entry, settlements: Entry[]): boolean {
  return !!decision?.reservation && !settlements.some(({ details }) => details?.decision === decision_id);
}

/** Finds the settlements of `records` among those of their user or agent, because a settlement has no session. */
function useSettlements(tenant: string, records: Entry[]): Entry[] {
  const calls = records.filter((entry) => entry.decision?.reservation);
  const ids = calls.map((call) => call.decision_id);
  function shared(field: "agent" | "user") {
    const [only, ...others] = new Set(calls.map((call) => call.details?.[field] ?? undefined));
    return others.length === 0 ? only : undefined;
  }
  const user = shared("user");
  const owner = { tenant, agent: shared("agent"), user: isUserId(user) ? user : undefined };
  const query = { ...owner, from: calls[0]?.details?.at, kind: "reservation-ended", order: "asc", limit: 100 } as const;

  async function read() {
    const found: Entry[] = [];
    let cursor: string | undefined;
    for (let pages = 0; pages < SETTLEMENT_PAGES_MAX; pages += 1) {
      const page = await readEntries({ ...query, cursor });
      found.push(...page.entries.filter(({ details }) => ids.includes(details?.decision ?? "")));
      if (!page.more || !calls.some((call) => isUnsettled(call, found))) break;
      cursor = page.cursor;
    }
    return found;
  }
  const { data = [] } = useRead(["settlements", ids], read, { every: 30_000, enabled: ids.length > 0, keep: true });
  return data.filter(({ details }) => ids.includes(details?.decision ?? ""));
}

function sumCharges(entries: Entry[]): Record<string, number> {
  const sums: Record<string, number> = Object.create(null);
  for (const [unit, value] of entries.flatMap(({ details }) => Object.entries(details?.charged ?? {})))
    sums[unit] = (sums[unit] ?? 0) + value;
  return sums;
}

interface TotalsProps {
  filter: Params;
  records: Entry[];
  settlements: Entry[];
  /** True if the session has records that are not loaded. */
  isPartial: boolean;
}

function SessionTotals({ filter, records, settlements, isPartial }: TotalsProps) {
  const decisions = records.flatMap((entry) => entry.decision ?? []);
  const having = (...verdicts: string[]) => decisions.filter(({ verdict }) => verdicts.includes(verdict)).length;
  const observed = decisions.filter((decision) => decision.observed).length;
  // A coding agent's spend is in charges, which are read separately so that a long session shows all of it.
  const charges = useEntries({ ...filter, kind: "charge", limit: CHARGES_MAX }, 30_000);
  const usage = (charges.data?.pages.flatMap((page) => page.entries) ?? []).filter(isUsage);
  const charged = sumCharges([...records, ...settlements, ...usage]);
  const lacksUsage = !charges.data || charges.hasNextPage || !isComplete(...charges.data.pages);
  const lacksCosts =
    lacksUsage || (isPartial && usage.length === 0) || records.some((entry) => isUnsettled(entry, settlements));
  const search = (more: Params = {}) => ({
    href: address("/decisions", { ...filter, ...more }),
    isLowerBound: isPartial,
  });
  return (
    <div className="tiles">
      <Tile
        label="Calls"
        value={records.filter((entry) => entry.decision && !observationOf(entry)).length}
        {...search()}
      />
      <Tile label="Escalated" tone="warn" value={having("escalate")} {...search({ verdict: "escalate" })} />
      <Tile label="Blocked" tone="bad" value={having("block", "terminate")} {...search({ verdict: "block" })} />
      {observed > 0 && <Tile label="Not enforced" tone="warn" value={observed} {...search({ observed: "true" })} />}
      {!!charged.tokens && <Tile label="Tokens" value={charged.tokens} isLowerBound={lacksCosts} />}
      <Tile label="Cost" value={money(charged, COST_DECIMALS)} isLowerBound={lacksCosts} />
    </div>
  );
}

interface StepProps {
  turn: Turn;
  agent: string | undefined;
  hasManyUsers: boolean;
  settlements: Entry[];
}

function Step({ turn: { entry, result, candidates = 0 }, agent, hasManyUsers, settlements }: StepProps) {
  const row = rowOf(entry);
  const observation = observationOf(entry);
  const isFromUser = observation?.from === "user";
  const approval = entry.decision?.approval;
  const own = settlements.filter(({ details }) => details?.decision === row.id);
  const last = own.at(-1);
  const cost = last
    ? costOf({ ...last, details: { ...last.details, charged: sumCharges([entry, ...own]) } })
    : row.cost;
  return (
    <li className={isFromUser && entry.decision?.allowed ? "note" : toneOf(row.verdict)}>
      <p className="row">
        <span className="muted">
          <Time at={row.at} />
        </span>
        {row.agent !== agent && <Text>{row.agent}</Text>}
        <Link href={address(`/decisions/${row.id}`, { tenant: row.tenant })}>
          <strong>
            {observation && (isFromUser ? "Message from " : "Content from ")}
            <Text>{isFromUser ? (row.user?.id ?? "the user") : row.name}</Text>
          </strong>
        </Link>
        {hasManyUsers && !isFromUser && row.user && <Text>{`for ${row.user.id}`}</Text>}
        {!isRoutine(entry) && <Verdict {...row} />}
        {approval && <Link href={address(`/approvals/${approval.id}`, { tenant: row.tenant })}>View approval</Link>}
      </p>
      <Harms summary={row.summary} />
      {!isFromUser && <Preview {...row} cost={cost} />}
      {candidates > 1 && <small>This could be the result of any of {candidates} earlier calls.</small>}
      <Details entry={entry} />
      {result && (
        <div className="reason plain">
          <p className="row">
            <Link href={address(`/decisions/${result.decision_id}`, { tenant: row.tenant })}>
              {outcomeOf(result).failed === true ? "Error" : "Result"}
            </Link>
            {!isRoutine(result) && <Verdict {...rowOf(result)} />}
          </p>
          <Details entry={result} />
        </div>
      )}
    </li>
  );
}

/** Returns `true` for content that the agent read unchanged. A rule that only stores it also says `restrict`. */
function isRoutine(entry: Entry): boolean {
  const { decision } = entry;
  if (!observationOf(entry) || !decision?.allowed || decision.observed) return false;
  const hasOneRule = decision.reasons.length === 1 && !decision.reasons[0]?.detail.includes("; ");
  return decision.verdict === "allow" || (hasOneRule && decision.obligations.map(({ id }) => id).join() === "log-full");
}

/** Shows the content of a message or result, and the reason for the record's verdict. */
function Details({ entry }: { entry: Entry }) {
  const action = actionOf(entry);
  const observation = observationOf(entry);
  const hasContent = observation || action?.kind === "message";
  const args = action?.args as Record<string, unknown> | null | undefined;
  const content = hasContent ? (args?.content ?? args?.text ?? args) : undefined;
  const { reason } = rowOf(entry);
  return (
    <>
      {content === "[OMITTED]" && <small>Not stored</small>}
      {content !== "[OMITTED]" && content !== undefined && (
        <div className={observation?.from === "user" ? "message" : "message received"}>
          <Folded>{typeof content === "string" ? content : (stringify(content) ?? "")}</Folded>
        </div>
      )}
      {reason && !isRoutine(entry) && (
        <p>
          <Text>{withoutPrefix(reason)}</Text>
        </p>
      )}
      {entry.decision && entry.details?.source && <Source source={entry.details.source} />}
    </>
  );
}
