// What several sections of the settings have in common.
import type { ComponentProps } from "react";
import type { Schemas } from "../../api/client";
import { unacknowledged } from "../../components/Form";
import { Notice } from "../../components/Layout";
import { Text } from "../../components/Text";
import { useCaller, useMay } from "../../lib/caller";
import { count } from "../../lib/format";

export const ROLES = [
  ["gateway", "Gateway: asks for decisions on behalf of agents"],
  ["agent", "Agent: asks for its own decisions"],
  ["auditor", "Auditor: only reads"],
  ["operator", "Operator: stops agents, answers approvals"],
  ["tenant_admin", "Tenant admin: manages one tenant"],
  ["cluster_admin", "Cluster admin: manages the cluster"],
] as const;

export function roleName(role: string): string {
  return role.replace("_", " ");
}

/** True if the caller may change what concerns all tenants. */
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
          , <Text>{roleName(role) + (tenant ? ` of ${tenant}` : "")}</Text> <code>{id}</code>
        </li>
      ))}
    </ul>
  );
}

/** Says that a key or an issuer is shut out, and which keys went with it. */
export function Revoked({ answer, children }: { answer: Schemas["Revocation"]; children: string }) {
  return (
    <>
      {unacknowledged(answer) ?? <Notice tone="good">{children}</Notice>}
      <p>
        {answer.revoked.length > 0
          ? `${count(answer.revoked.length, "other key")} went with it:`
          : "No other key went with it."}
      </p>
      {answer.revoked.length > 0 && <KeyNames keys={answer.revoked} />}
    </>
  );
}
