// The dialogs that put a bundle in force, for all agents or for some, and that take it back.
import { type ReactNode, type Ref, useImperativeHandle, useRef, useState } from "react";
import { ApiError, api, ok, type Schemas } from "../../api/client";
import { ChangeButton, Input, unacknowledged, type Values } from "../../components/Form";
import { Notice } from "../../components/Layout";
import { Text } from "../../components/Text";
import { useTenant } from "../../lib/caller";
import { sentence } from "../../lib/format";
import { asText, readActive, short, useBundles } from "./reads";

/** A draft, or a stored bundle. */
type Source = { text: string } | { digest: string };

async function activate(source: Source, query: { tenant?: string; force?: boolean; canary_percent?: number }) {
  if ("text" in source && !query.canary_percent)
    return ok(api.PUT("/v1/policy", { params: { query }, ...asText(source.text) }));
  const { digest } = "text" in source ? await ok(api.POST("/v1/policies", asText(source.text))) : source;
  return ok(api.POST("/v1/policies/{digest}/activate", { params: { path: { digest }, query } }));
}

interface ActivateProps {
  label: string;
  className?: string;
  source: Source;
  /** Makes it a canary, and is the share of agents that the dialog proposes. */
  percent?: number;
  /** Warnings. */
  children?: ReactNode;
}

export function ActivateButton({ label, className, source, percent, children }: ActivateProps) {
  const [tenant, force] = [useTenant(), useRef<ForceHandle>(null)];
  const canary = useBundles().data?.bundles.find((bundle) => bundle.state === "canary");
  const endsCanary = canary && !("digest" in source && source.digest === canary.digest);
  const name = "digest" in source ? `bundle ${short(source.digest)}` : "the draft";
  const whom = tenant ? `all agents of ${tenant}` : "all agents";
  async function change(values: Values) {
    const canary_percent = percent && Number(values("percent"));
    try {
      const done = await activate(source, { tenant, canary_percent, force: !!values("force") || undefined });
      return (
        <>
          {unacknowledged(done) ?? (
            <Notice tone="good">
              <Text>{`It now decides for ${canary_percent ? `${canary_percent} % of agents` : whom}.`}</Text>
            </Notice>
          )}
          {done.replay?.message && (
            <p>
              <span className="muted">The check before it:</span> <Text>{sentence(done.replay.message)}</Text>
            </p>
          )}
        </>
      );
    } catch (error) {
      if (error instanceof ApiError && error.problem.code === "policy-too-restrictive") force.current?.offer();
      throw error;
    }
  }
  return (
    <ChangeButton
      label={label}
      className={className}
      title={percent ? `Try ${name} on some agents` : `Activate ${name}`}
      confirm={percent ? "Apply to these agents" : "Activate now"}
      change={change}
    >
      <p>
        <Text>
          {percent
            ? "A canary decides for a share of the agents, and its verdicts are real. The bundle in force decides for the others."
            : `It will decide for ${whom} at once.`}
        </Text>{" "}
        You can roll it back. The cluster refuses a bundle that would block most of what was allowed lately.
      </p>
      {endsCanary && <Notice tone="note">This ends the canary {short(canary.digest)}.</Notice>}
      {children}
      {percent && (
        <Input
          label="Share of agents, in percent"
          name="percent"
          type="number"
          required
          min={1}
          max={100}
          defaultValue={percent}
          hint="A small share of few agents may be none of them."
        />
      )}
      <Force ref={force} />
    </ChangeButton>
  );
}

interface ForceHandle {
  offer(): void;
}

/** Appears only after the cluster has refused, so that nobody skips the check unread. */
function Force({ ref }: { ref: Ref<ForceHandle> }) {
  const [isOffered, setOffered] = useState(false);
  useImperativeHandle(ref, () => ({ offer: () => setOffered(true) }));
  return (
    isOffered && (
      <label className="check">
        <input type="checkbox" name="force" />
        Force it, although it blocks most actions
      </label>
    )
  );
}

export function RollBackButton({ active }: { active: Schemas["PolicyView"] }) {
  const [tenant, bundles] = [useTenant(), useBundles().data?.bundles];
  const previous = bundles?.find((bundle) => bundle.state === "previous");
  const outcome = active.canary
    ? `The canary ends, and bundle ${short(active.digest)} decides for all agents again.`
    : previous
      ? `Bundle ${short(previous.digest)}, which was in force before, decides again.`
      : bundles && tenant && "The tenant is left without a bundle of its own. The cluster's rules still apply.";
  if (!outcome) return null;
  async function rollBack() {
    // A second rollback undoes the first, so neither a repeat nor a colleague's may go unnoticed.
    const now = await readActive(tenant);
    if (now?.digest !== active.digest || now.canary?.digest !== active.canary?.digest) {
      throw new Error("What is in force has changed since you opened this. Close it and look again");
    }
    const ack = await ok(api.POST("/v1/policy/rollback", { params: { query: { tenant } } }));
    return unacknowledged(ack) ?? <Notice tone="good">Rolled back. {outcome}</Notice>;
  }
  return (
    <ChangeButton label="Roll back" title="Roll back" confirm="Roll back now" isDangerous change={rollBack}>
      <p>{outcome}</p>
    </ChangeButton>
  );
}
