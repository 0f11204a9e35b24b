// The dialogs that stop agents and release them. Both say if the whole cluster has confirmed it.
import type { ReactNode } from "react";
import { api, ok, type Schemas } from "../api/client";
import { useCaller, useMay } from "../lib/caller";
import { count, sentence } from "../lib/format";
import { ChangeButton, Input, Select, unacknowledged, type Values } from "./Form";
import { Notice } from "./Layout";

type Scope = Schemas["HoldScope"];

/** Returns the scope among the fields of a hold. */
export function scopeOf(hold: Scope): Scope {
  const names = ["scope", "tenant", hold.scope];
  return Object.fromEntries(Object.entries(hold).filter(([name]) => names.includes(name))) as Scope;
}

/** Names whom a scope covers. */
export function describe(scope: Scope): string {
  if (scope.scope === "all") return "all agents";
  const name = (scope as Record<string, string>)[scope.scope];
  return scope.scope === "agent" ? `${name}` : `${scope.scope} ${name}`;
}

export function HoldFields() {
  return (
    <>
      <Input
        label="Reason"
        name="reason"
        required
        maxLength={256}
        hint="It goes into the audit trail, with your name."
      />
      <Select
        label="Until"
        name="ttl_s"
        options={[
          ["0", "Somebody releases it"],
          ["900", "15 minutes from now"],
          ["3600", "An hour from now"],
          ["86400", "A day from now"],
        ]}
      />
    </>
  );
}

/** Places a hold with the values of {@link HoldFields}, and says what came of it. */
export async function placeHold(scope: Scope, values: Values, by: string): Promise<ReactNode> {
  const { ack, warning } = await ok(
    api.POST("/v1/holds", { body: { ...scope, by, reason: values("reason"), ttl_s: Number(values("ttl_s")) } }),
  );
  return (
    unacknowledged(ack) ?? (
      <Notice tone="good">
        Stopped, and acknowledged by the cluster: no node allows anything that is submitted from now on.{" "}
        {warning && sentence(warning)}
      </Notice>
    )
  );
}

export function StopButton({ scope, className = "danger" }: { scope: Scope; className?: string }) {
  const { name } = useCaller();
  if (!useMay("hold")) return null;
  return (
    <ChangeButton
      label="Stop"
      className={className}
      title={`Stop ${describe(scope)}`}
      confirm="Stop now"
      isDangerous
      change={(values) => placeHold(scope, values, name)}
    >
      <p>Every further action is refused on every node, until the hold ends.</p>
      <HoldFields />
    </ChangeButton>
  );
}

export function ReleaseButton({ scope, className }: { scope: Scope; className?: string }) {
  const { name } = useCaller();
  if (!useMay("hold")) return null;
  async function release(values: Values) {
    const { ack, approvals_needed, warning } = await ok(
      api.DELETE("/v1/holds", { body: { ...scope, approver: name, reason: values("reason") } }),
    );
    if (approvals_needed)
      return (
        <Notice tone="warn">
          Your agreement is recorded. The release needs {count(approvals_needed, "more approver")}.
        </Notice>
      );
    return (
      unacknowledged(ack) ??
      (warning ? <Notice tone="warn">{sentence(warning)}</Notice> : <Notice tone="good">Released.</Notice>)
    );
  }
  return (
    <ChangeButton
      label="Release"
      className={className}
      title={`Release ${describe(scope)}`}
      confirm="Release now"
      change={release}
    >
      <Input label="Reason" name="reason" maxLength={256} hint="It goes into the audit trail, with your name." />
    </ChangeButton>
  );
}
