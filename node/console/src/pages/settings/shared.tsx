// Components and helpers that are used by several settings sections.
import type { ComponentProps } from "react";
import type { Schemas } from "../../api/client";
import { unacknowledged } from "../../components/Form";
import { Notice } from "../../components/Layout";
import { Text } from "../../components/Text";
import { useCaller, useMay } from "../../lib/caller";
import { count } from "../../lib/format";

export const ROLES = [
  ["gateway", "Gateway: requests decisions for agents"],
  ["agent", "Agent: requests decisions for itself"],
  ["auditor", "Auditor: read-only access"],
  ["approver", "Approver: only reviews approvals"],
  ["operator", "Operator: places holds, reviews approvals"],
  ["tenant_admin", "Tenant admin: manages one tenant"],
  ["cluster_admin", "Cluster admin: has full power over the cluster"],
] as const;

export function roleName(role: string): string {
  return role.replace("_", " ");
}

/** Returns `true` if the caller may change cluster-wide settings. */
export function useMayOperate(): boolean {
  const [may, { tenant }] = [useMay("operate"), useCaller()];
  return may && !tenant;
}

export function Checkbox({ children, ...props }: ComponentProps<"input">) {
  return (
    <label className="check">
      <input type="checkbox" {...props} />
      <span>{children}</span>
    </label>
  );
}

export function KeyNames({ keys }: { keys: Schemas["KeyView"][] }) {
  return (
    <ul className="list">
      {keys.map(({ id, name, role, tenant }) => (
        <li key={id}>
          <strong>
            <Text>{name}</Text>
          </strong>
          , <Text>{roleName(role) + (tenant ? ` (${tenant})` : "")}</Text> <code>{id}</code>
        </li>
      ))}
    </ul>
  );
}

/** Confirms that an API key or identity provider was revoked, and lists what was revoked with it and what remains. */
export function Revoked({ answer, children }: { answer: Schemas["Revocation"]; children: string }) {
  const { items, omitted_items } = answer.changes;
  const hasAccess = items.some((item) => item.grants_access);
  return (
    <>
      {unacknowledged(answer) ?? <Notice tone={hasAccess ? "warn" : "good"}>{children}</Notice>}
      <p>
        {answer.revoked.length > 0
          ? `Also revoked ${count(answer.revoked.length, "other API key")}:`
          : "No other API keys were revoked."}
      </p>
      {answer.revoked.length > 0 && <KeyNames keys={answer.revoked} />}
      {items.length > 0 && (
        <>
          <p>
            These items were set with it and are still in effect. To remove them, repeat the revocation on the command
            line with <code>--remove-changes</code>.
          </p>
          <ul className="list">
            {items.map(({ item, grants_access, advice }) => (
              <li key={item}>
                <strong>
                  <Text>{item}</Text>
                </strong>
                {grants_access && " (grants access)"} <small>{advice}</small>
              </li>
            ))}
            {omitted_items > 0 && <li>{count(omitted_items, "more item")}</li>}
          </ul>
        </>
      )}
      {answer.changes.other_changes.length > 0 && <p>It also made other changes, which the audit trail lists.</p>}
    </>
  );
}
