// The queue of approval requests, with filters and batch answers, and the list of approved targets.

import { useQuery } from "@tanstack/react-query";
import { useEffect, useRef, useState } from "react";
import { Link, useLocation, useSearchParams } from "wouter";
import type { Schemas } from "../api/client";
import { readApproval, useApprovals } from "../api/reads";
import { BatchButton, Caution, requestedAction, stillNeeded } from "../components/Answers";
import { ActionCell, UserLink, withoutPrefix } from "../components/Entries";
import { Input, Select, submitted, TenantField } from "../components/Form";
import { Harms } from "../components/Harms";
import { Card, Empty, Page, Tabs } from "../components/Layout";
import { Incomplete, isComplete, Loaded } from "../components/Loaded";
import { TargetsCard } from "../components/Targets";
import { Text } from "../components/Text";
import { Relative } from "../components/Time";
import { address } from "../lib/address";
import { useCaller, useMay, useTenant } from "../lib/caller";
import { Checkbox } from "./settings/shared";

type View = Schemas["ApprovalView"];

const STATES: [Schemas["ApprovalState"], string][] = [
  ["pending", "Pending"],
  ["approved", "Approved"],
  ["used", "Used"],
  ["denied", "Rejected"],
  ["expired", "Expired"],
  ["cancelled", "Cancelled"],
  ["closed", "Closed"],
  ["confirmed", "Confirmed"],
  ["declined", "Declined"],
];

/** The page sizes. A page is also the largest batch. */
const SIZES = ["25", "100", "200"];

export function Approvals() {
  const tenant = useTenant();
  const mayRead = useMay("read");
  const [params] = useSearchParams();
  const given = (name: string) => params.get(name) || undefined;
  const [state, label] = STATES.find(([state]) => state === given("state")) ?? (["pending", "Pending"] as const);
  const filter: Filter = {
    tenant,
    state,
    user: given("user"),
    tool: given("tool"),
    approver: state === "pending" ? undefined : given("approver"),
    rows: SIZES.find((size) => size === given("rows")),
  };
  return (
    <Page title="Approvals" lead="Actions that a person must approve before the agent can run them.">
      <Tabs
        label="Approval status"
        tabs={STATES.map(([one, label]) => ({
          label,
          href: address("/approvals", { ...filter, state: one }),
          isCurrent: one === state,
        }))}
      />
      <Card key={String(params)} title={label}>
        <Filters filter={filter} />
        <Queue filter={filter} cursor={given("cursor")} />
        {state !== "pending" && (
          <small>
            Only recent approvals are listed.{" "}
            {mayRead && (
              <a href={address("/decisions", { tenant, kind: "approval-decided" })}>View the full history.</a>
            )}
          </small>
        )}
      </Card>
      {mayRead && <TargetsCard />}
    </Page>
  );
}

type Filter = Partial<Record<"tenant" | "user" | "tool" | "approver" | "rows", string>> & {
  state: Schemas["ApprovalState"];
};

function Filters({ filter: { tenant, state, user, tool, approver, rows } }: { filter: Filter }) {
  const [, navigate] = useLocation();
  const mayRead = useMay("read");
  // An approver of all tenants may not list them.
  const mustTypeTenant = !useCaller().tenant && !mayRead;
  const apply = submitted((values, data) => {
    const entered = Object.fromEntries([...data.keys()].map((name) => [name, values(name)]));
    navigate(address("/approvals", { state, ...entered }));
  });
  return (
    <details open={!!(user || tool || approver) || matchMedia("(width >= 720px)").matches}>
      <summary>Filters</summary>
      <form className="form-grid filters" aria-label="Filters" onSubmit={apply}>
        {mustTypeTenant ? (
          <Input label="Tenant" name="tenant" defaultValue={tenant} />
        ) : (
          <TenantField all="All tenants" />
        )}
        <Input label="User" name="user" defaultValue={user} />
        <Input label="Tool" name="tool" defaultValue={tool} />
        {state !== "pending" && <Input label="Reviewed by" name="approver" defaultValue={approver} />}
        <Select label="Rows per page" name="rows" options={SIZES} defaultValue={rows} />
        <div className="row">
          <button type="submit">Apply</button>
          <Link className="button" href={address("/approvals", { tenant, state })}>
            Clear
          </Link>
        </div>
      </form>
    </details>
  );
}

/** Shows one page at a time, so that neither the document nor a refresh grows with the queue. */
function Queue({ filter, cursor }: { filter: Filter; cursor: string | undefined }) {
  const { tenant, state, rows: size = SIZES[0], ...names } = filter;
  const approvals = useApprovals(tenant, state, { ...names, cursor, limit: Number(size) });
  const [selected, setSelected] = useState<string[]>([]);
  const isPending = state === "pending";
  const mayAnswer = useMay("approve") && isPending;
  const order = (one: View, other: View) =>
    isPending ? one.expires_at_ns - other.expires_at_ns : other.opened_at_ns - one.opened_at_ns;
  const toggle = (id: string) =>
    setSelected(selected.includes(id) ? selected.filter((other) => other !== id) : [...selected, id]);
  const pageLink = (label: string, cursor?: string) => (
    <Link className="button" href={address("/approvals", { ...filter, cursor })} onClick={() => scrollTo(0, 0)}>
      {label}
    </Link>
  );

  function emptyText() {
    if (cursor) return "No further approvals.";
    if (Object.values(names).some(Boolean)) return "No approvals match these filters.";
    return isPending ? "No pending approvals." : "No recent approvals with this status.";
  }

  return (
    <Loaded from={approvals}>
      {({ pages }) => {
        const rows = pages.flatMap((page) => page.approvals).sort(order);
        const chosen = rows.filter(({ id }) => selected.includes(id));
        const next = pages[0]?.cursor;
        return (
          <>
            <Incomplete of={pages} />
            {rows.length === 0 && (
              <Empty>
                {isComplete(...pages) && !next ? emptyText() : "No results so far. Some data was not loaded."}
              </Empty>
            )}
            {mayAnswer && rows.length > 0 && (
              <div className="row selection">
                <Checkbox
                  checked={chosen.length === rows.length}
                  onChange={(event) => setSelected(event.target.checked ? rows.map(({ id }) => id) : [])}
                >
                  Select page
                </Checkbox>
                {chosen.length > 0 && <BatchButton verb="deny" approvals={chosen} />}
                {chosen.length > 0 && <BatchButton verb="approve" approvals={chosen} />}
              </div>
            )}
            <ul className="queue">
              {rows.map((approval) => (
                <li key={approval.id}>
                  {mayAnswer && (
                    <label>
                      <input
                        type="checkbox"
                        aria-label={`Select request ${approval.id}`}
                        checked={selected.includes(approval.id)}
                        onChange={() => toggle(approval.id)}
                      />
                    </label>
                  )}
                  <Request approval={approval} />
                </li>
              ))}
            </ul>
            {(cursor || next) && (
              <div className="row">
                {cursor && pageLink("First page")}
                {next && pageLink("Next page", next)}
                <small>Each page is sorted separately.</small>
              </div>
            )}
          </>
        );
      }}
    </Loaded>
  );
}

function Request({ approval }: { approval: View }) {
  const tenant = useTenant();
  const { id, state, summary, reasons, approver } = approval;
  const action = requestedAction(approval);
  const origin = [!tenant && approval.tenant, approval.agent].filter(Boolean).join(" / ");
  const note = approver ? `reviewed by ${approver}` : withoutPrefix(reasons[0]?.detail ?? "");
  const needed = state === "pending" ? stillNeeded(approval) : "";
  return (
    <div className="request">
      <Harms summary={summary} />
      <div className="request-action">
        <ActionCell
          href={address(`/approvals/${id}`, { tenant })}
          kind={action?.kind}
          name={action?.name}
          summary={summary}
        />
        <Caution of={approval} />
      </div>
      <div className="name">
        <strong>
          <UserLink tenant={approval.tenant} user={action?.user} />
        </strong>{" "}
        {action?.session && <UserMessage id={id} />}
      </div>
      <small className="name">
        <Text>{origin}</Text> · <Text>{note}</Text>
      </small>
      <small className="request-time">
        {state === "pending" && "expires "}
        <Relative at={state === "pending" ? approval.expires_at_ns : approval.opened_at_ns} />
      </small>
      {needed && (
        <small className="request-needs">
          <Text>{needed}</Text>
        </small>
      )}
    </div>
  );
}

/** Shows the user's request. The list does not include it, so it is loaded once, when its row scrolls into view. */
function UserMessage({ id }: { id: string }) {
  const element = useRef<HTMLSpanElement>(null);
  const [isVisible, setVisible] = useState(false);
  useEffect(() => {
    const observer = new IntersectionObserver((changes) => setVisible(!!changes.at(-1)?.isIntersecting));
    if (element.current) observer.observe(element.current);
    return () => observer.disconnect();
  }, []);
  const { data, error } = useQuery({
    queryKey: ["user-message", id],
    queryFn: async () => (await readApproval(id)).user_message ?? "",
    enabled: isVisible,
    staleTime: "static",
    refetchInterval: false,
  });
  return (
    <span ref={element}>
      {data && (
        <q>
          <Text>{data}</Text>
        </q>
      )}
      {error && <span className="muted">The user's request could not be loaded.</span>}
    </span>
  );
}
