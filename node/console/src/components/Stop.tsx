// Dialogs that place and lift holds (the kill switch). Both report whether the whole cluster acknowledged the change.
import type { ReactNode } from "react";
import { api, ok, type Schemas } from "../api/client";
import { useHolds } from "../api/reads";
import { useCaller, useMay } from "../lib/caller";
import { count, sentence } from "../lib/format";
import { ChangeButton, Input, Select, unacknowledged, type Values } from "./Form";
import { Notice } from "./Layout";
import { Text } from "./Text";

type Scope = Schemas["HoldScope"];

/** Extracts the fields that define a hold's scope. */
export function scopeOf(hold: Scope): Scope {
  const names = ["scope", "tenant", hold.scope];
  return Object.fromEntries(Object.entries(hold).filter(([name]) => names.includes(name))) as Scope;
}

/** Returns a display name for a scope, such as "all agents" or "tool search". */
export function describe(scope: Scope): string {
  if (scope.scope === "all") return "all agents";
  const name = (scope as Record<string, string>)[scope.scope];
  return scope.scope === "agent" ? `${name}` : `${scope.scope} ${name}`;
}

export function HoldFields() {
  return (
    <>
      <Input label="Reason" name="reason" required maxLength={256} hint="Recorded in the audit trail with your name." />
      <Select
        label="Duration"
        name="ttl_s"
        options={[
          ["0", "Until lifted"],
          ["900", "15 minutes"],
          ["3600", "1 hour"],
          ["86400", "1 day"],
        ]}
      />
    </>
  );
}

/** Places a hold with the values entered in {@link HoldFields}, and returns a message that describes the result. */
export async function placeHold(scope: Scope, values: Values, by: string): Promise<ReactNode> {
  const { ack, warning } = await ok(
    api.POST("/v1/holds", { body: { ...scope, by, reason: values("reason"), ttl_s: Number(values("ttl_s")) } }),
  );
  const message = (
    <Notice tone={warning ? "warn" : "good"}>
      The hold is active on every node.{" "}
      <Text>{warning ? sentence(warning) : "New actions in its scope are blocked."}</Text>
    </Notice>
  );
  return unacknowledged(ack) ?? message;
}

export function StopButton({ scope, className = "danger" }: { scope: Scope; className?: string }) {
  const { name } = useCaller();
  if (!useMay("hold")) return null;
  return (
    <ChangeButton
      label="Place hold"
      className={className}
      title={`Place a hold on ${describe(scope)}`}
      confirm="Block now"
      isDangerous
      change={(values) => placeHold(scope, values, name)}
    >
      <p>This places a hold that blocks all new actions on every node until it is lifted or expires.</p>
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
          Your approval was recorded. Lifting the hold requires {count(approvals_needed, "more approver")}.
        </Notice>
      );
    return (
      unacknowledged(ack) ??
      (warning ? <Notice tone="warn">{sentence(warning)}</Notice> : <Notice tone="good">The hold was lifted.</Notice>)
    );
  }
  return (
    <ChangeButton
      label="Lift hold"
      className={className}
      title={`Lift the hold on ${describe(scope)}`}
      confirm="Lift now"
      change={release}
    >
      <Input label="Reason" name="reason" maxLength={256} hint="Recorded in the audit trail with your name." />
    </ChangeButton>
  );
}

/** Offers to place a hold on `scope`, or to lift the hold that it has. */
export function HoldButtons({ scope }: { scope: Extract<Scope, { scope: "user" | "session" }> }) {
  const holds = useHolds(scope.tenant).data?.pages.flatMap((page) => page.holds) ?? [];
  const own = holds.filter((hold) => hold.scope === scope.scope && describe(hold) === describe(scope));
  return (
    <>
      {own.length > 0 && <ReleaseButton scope={scope} />}
      {!own.some(({ effect }) => effect === "block") && <StopButton scope={scope} />}
    </>
  );
}
