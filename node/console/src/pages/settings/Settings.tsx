// What an administrator sets up once: one section at a time, among those that the caller's role may read.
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

/** `permission` is needed to read a section. One that is `ofCluster` also needs a credential of all tenants. */
const SECTIONS = [
  { name: "tenants", label: "Tenants", Section: Tenants, permission: "read", ofCluster: false },
  { name: "keys", label: "Keys", Section: Keys, permission: "manage", ofCluster: false },
  { name: "issuers", label: "Issuers", Section: Issuers, permission: "operate", ofCluster: true },
  { name: "channels", label: "Channels", Section: Channels, permission: "read", ofCluster: false },
  { name: "prices", label: "Prices", Section: Prices, permission: "read", ofCluster: false },
  { name: "erasure", label: "Erasure", Section: Erasure, permission: "read", ofCluster: true },
] as const;

export function Settings() {
  const [{ section = "tenants" }, caller, tenant] = [useParams<{ section?: string }>(), useCaller(), useTenant()];
  const readable = SECTIONS.filter(
    ({ permission, ofCluster }) => caller.permissions.includes(permission) && !(ofCluster && caller.tenant),
  );
  const current = readable.find(({ name }) => name === section);
  const tabs = readable.map(({ name, label }) => ({
    label,
    href: address(`/settings/${name}`, { tenant }),
    isCurrent: name === section,
  }));
  return (
    <Page title="Settings" lead="Who has access, who is notified, what models cost, and how long records are kept.">
      <Tabs label="Settings" tabs={tabs} />
      {current ? (
        <current.Section />
      ) : (
        <Notice tone="note">
          {SECTIONS.some(({ name }) => name === section)
            ? "Your role may not see this section."
            : "There is no such section."}
        </Notice>
      )}
    </Page>
  );
}
