// The policy page, where users view the active policy, and edit, test and activate new versions.
import { useRef } from "react";
import { Page } from "../../components/Layout";
import { Loaded } from "../../components/Loaded";
import { ObservedCard } from "../../components/Observed";
import { Text } from "../../components/Text";
import { useTenant } from "../../lib/caller";
import { Bundles } from "./Bundles";
import { useCheck, useDraft } from "./draft";
import type { EditorHandle } from "./Editor";
import { EditorCard } from "./EditorCard";
import { Fired } from "./Fired";
import { InForce } from "./InForce";
import { Replay } from "./Replay";
import { type Active, useActive, weekAgo } from "./reads";
import { Trial } from "./Trial";
import "./policy.css";

export function Policy() {
  const tenant = useTenant();
  const lead = tenant ? (
    <>
      Rules for tenant <Text>{tenant}</Text>, which apply in addition to the cluster policy.
    </>
  ) : (
    "The cluster policy applies to all actions in all tenants. Test a change here before you activate it."
  );
  return (
    <Page title="Policy" lead={lead}>
      <Loaded from={useActive()}>{(active) => <Parts key={tenant} active={active} />}</Loaded>
    </Page>
  );
}

function Parts({ active }: { active: Active }) {
  const [draft, editor] = [useDraft(active), useRef<EditorHandle>(null)];
  const check = useCheck(draft.text);
  function open(text: string) {
    draft.set(text);
    editor.current?.goTo({ line: 1, column: 1 });
  }
  return (
    <>
      <InForce active={active} onEdit={() => editor.current?.goTo({ line: 1, column: 1 })} />
      <ObservedCard from={weekAgo()} label="7 days" />
      <Bundles draft={draft} onOpen={open} />
      <div className="aside">
        <div className="stack">
          <EditorCard draft={draft} check={check} editor={editor} />
          <Replay text={draft.text} isUsable={check.isUsable} />
        </div>
        <Trial text={check.text} />
      </div>
      <Fired />
    </>
  );
}
