// The settings page. It shows a tab for each section that the caller's role is allowed to view.
import { useParams } from "wouter";
import { Notice, Page, Tabs } from "../../components/Layout";
import { address } from "../../lib/address";
import { useCaller, useTenant } from "../../lib/caller";
import { Channels } from "./Channels";
import { Erasure } from "./Erasure";
import { Issuers } from "./Issuers";
import { Keys } from "./Keys";
import { Prices } from "./Prices";
import { Tenants } from "./Tenants";
import "./settings.css";

/**
 * The sections. Viewing one requires its `permission`. If `isClusterWide` is set, it also requires a credential that is
 * not restricted to one tenant.
 */
const SECTIONS = [
  { name: "tenants", label: "Tenants", Section: Tenants, permission: "read", isClusterWide: false },
  { name: "keys", label: "API keys", Section: Keys, permission: "manage", isClusterWide: false },
  { name: "issuers", label: "Single sign-on", Section: Issuers, permission: "operate", isClusterWide: true },
  { name: "channels", label: "Notifications", Section: Channels, permission: "read", isClusterWide: false },
  { name: "prices", label: "Prices", Section: Prices, permission: "read", isClusterWide: false },
  { name: "erasure", label: "Erasure", Section: Erasure, permission: "read", isClusterWide: true },
] as const;

export function Settings() {
  const [{ section = "tenants" }, caller, tenant] = [useParams<{ section?: string }>(), useCaller(), useTenant()];
  const readable = SECTIONS.filter(
    ({ permission, isClusterWide }) => caller.permissions.includes(permission) && !(isClusterWide && caller.tenant),
  );
  const current = readable.find(({ name }) => name === section);
  const tabs = readable.map(({ name, label }) => ({
    label,
    href: address(`/settings/${name}`, { tenant }),
    isCurrent: name === section,
  }));
  return (
    <Page title="Settings" lead="Manage access, notifications, model prices and data retention.">
      <Tabs label="Settings" tabs={tabs} />
      {current ? (
        <current.Section />
      ) : (
        <Notice tone="note">
          {SECTIONS.some(({ name }) => name === section)
            ? "You do not have permission to view this section."
            : "This section does not exist."}
        </Notice>
      )}
    </Page>
  );
}
