// The layout around every page: the navigation, the tenant filter, the logged-in user and the banners.
import {
  BookOpen,
  Bot,
  FileCheck,
  Gauge,
  Inbox,
  ListChecks,
  Menu,
  OctagonPause,
  Plug,
  Scale,
  Server,
  Settings,
  Wallet,
} from "lucide-react";
import { type ReactNode, useEffect, useRef, useState } from "react";
import { Link, useLocation } from "wouter";
import { api, ok, useChange } from "./api/client";
import { useApprovals, useStatus, useTenants } from "./api/reads";
import { Badge } from "./components/Badge";
import { Select } from "./components/Form";
import { Notice } from "./components/Layout";
import { Failure, isComplete } from "./components/Loaded";
import { ObserveBanner } from "./components/Observed";
import { Text } from "./components/Text";
import { address } from "./lib/address";
import { FilterContext, useCaller, useMay, useTenant, useTenantFilter } from "./lib/caller";
import { sentence } from "./lib/format";

const SECTIONS = [
  ["/", "Overview", Gauge],
  ["/approvals", "Approvals", Inbox],
  ["/agents", "Agents", Bot],
  ["/decisions", "Decisions", ListChecks],
  ["/spend", "Spend and limits", Wallet],
  ["/holds", "Holds", OctagonPause],
  ["/policy", "Policy", Scale],
  ["/reports", "Reports and proofs", FileCheck],
  ["/cluster", "Cluster", Server],
  ["/settings", "Settings", Settings],
] as const;

function sectionOf(path: string): string {
  return path.startsWith("/sessions") ? "/agents" : `/${path.split("/")[1]}`;
}

/** The pages of a single item. The tenant in their URL identifies the item, and is not a filter that the user chose. */
const ITEM_PAGE = /^\/(sessions|(agents|approvals|decisions)\/.)/;

/** Provides the tenant filter: the tenant of the last list that was shown, or of the first page that was opened. */
export function TenantFilter({ children }: { children: ReactNode }) {
  const [path] = useLocation();
  const tenant = useTenant();
  const [filter, setFilter] = useState(tenant);
  if (filter !== tenant && !ITEM_PAGE.test(path)) setFilter(tenant);
  return <FilterContext value={filter}>{children}</FilterContext>;
}

export function Frame({ children }: { children: ReactNode }) {
  const [[path], tenant, [isOpen, setOpen]] = [useLocation(), useTenantFilter(), useState(false)];
  const [main, shown] = [useRef<HTMLElement>(null), useRef(path)];
  const mayRead = useMay("read");
  useEffect(() => {
    if (shown.current === path) return;
    // After navigation, scroll to the top and move the focus there, for keyboard and screen reader users.
    shown.current = path;
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [path, main, shown]);
  return (
    <div className="frame">
      <header className="sidebar">
        <a className="skip button" href="#main">
          Skip to content
        </a>
        <Link className="brand" href="/">
          <img src="/assets/icon.svg" alt="" width={26} height={26} />
          Nethical
        </Link>
        <button type="button" className="menu-button" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          <Menu aria-hidden size={18} />
          Menu
        </button>
        <div className="menu">
          {mayRead && <TenantPicker />}
          <nav aria-label="Pages">
            {SECTIONS.filter(([href]) => mayRead || href === "/approvals").map(([href, label, Icon]) => (
              <Link
                key={href}
                href={address(href, { tenant })}
                aria-current={sectionOf(path) === href ? "page" : undefined}
                onClick={() => setOpen(false)}
              >
                <Icon aria-hidden size={17} />
                {label}
                {href === "/approvals" && <PendingCount />}
              </Link>
            ))}
            <hr />
            {mayRead && (
              <Link
                href={address("/connect", { tenant })}
                aria-current={path === "/connect" ? "page" : undefined}
                onClick={() => setOpen(false)}
              >
                <Plug aria-hidden size={17} />
                Connect an agent
              </Link>
            )}
            <a href="/docs">
              <BookOpen aria-hidden size={17} />
              Documentation
            </a>
          </nav>
          <Account />
        </div>
      </header>
      <main id="main" ref={main} tabIndex={-1}>
        {mayRead && <Outage />}
        <ObserveBanner />
        {children}
      </main>
    </div>
  );
}

function TenantPicker() {
  const [[path, navigate], tenant, tenants] = [useLocation(), useTenantFilter(), useTenants().data ?? []];
  if (useCaller().tenant) return null;
  const names = new Set([...tenants.map((spec) => spec.tenant ?? ""), ...(tenant ? [tenant] : [])].sort());
  const list = path.startsWith("/settings") ? path : sectionOf(path);
  return (
    <Select
      label="Tenant filter"
      value={tenant ?? ""}
      options={[["", "All tenants"], ...names]}
      onChange={(event) => navigate(address(list, { tenant: event.target.value }))}
    />
  );
}

function PendingCount() {
  const { data, hasNextPage, error } = useApprovals(useTenantFilter());
  const waiting = data?.pages.flatMap((page) => page.approvals).length ?? 0;
  if (!data || error || waiting === 0) return null;
  return <Badge tone="warn">{`${waiting}${hasNextPage || !isComplete(...data.pages) ? "+" : ""}`}</Badge>;
}

function Account() {
  const { name, role, tenant } = useCaller();
  const logout = useChange((_: undefined) => ok(api.DELETE("/v1/session")));
  return (
    <div className="account">
      <div>
        <strong>
          <Text>{name}</Text>
        </strong>
        <small>
          <Text>{role.replace("_", " ") + (tenant ? ` (${tenant})` : "")}</Text>
        </small>
      </div>
      <button
        type="button"
        className="small"
        onClick={() => logout.mutate(undefined, { onSuccess: () => location.assign("/") })}
      >
        Log out
      </button>
      <Failure error={logout.error} />
    </div>
  );
}

/** The banner that every page shows when the cluster is unhealthy or its status cannot be loaded. */
function Outage() {
  const [{ data, error }, [path]] = [useStatus(), useLocation()];
  const link = path !== "/cluster" && <Link href="/cluster">View cluster status</Link>;
  if (error)
    return (
      <Notice tone="bad">
        <strong>Cluster status is unknown. Agents may not be receiving decisions.</strong> {sentence(error.message)}
      </Notice>
    );
  if (!data || data.condition === "healthy") return null;
  return (
    <Notice tone={data.condition === "degraded" ? "warn" : "bad"}>
      <strong>{sentence(data.summary)}</strong> {link}
    </Notice>
  );
}
