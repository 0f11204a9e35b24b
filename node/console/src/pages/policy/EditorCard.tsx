// The card that contains the draft policy, its validation results and the buttons that activate it.
import type { RefObject } from "react";
import type { Schemas } from "../../api/client";
import { Badge } from "../../components/Badge";
import { ChangeButton } from "../../components/Form";
import { Card, Notice } from "../../components/Layout";
import { Failure } from "../../components/Loaded";
import { Text } from "../../components/Text";
import { count } from "../../lib/format";
import { ActivateButton } from "./Activate";
import type { Check, Draft } from "./draft";
import { Editor, type EditorHandle } from "./Editor";
import { useMayChange } from "./reads";

const EXAMPLE_ID = '@id("large-refunds")';
const EXAMPLE = `${EXAMPLE_ID}
@verdict("escalate")
@reason("refunds above 500 require approval")
forbid (principal, action, resource == Tool::"refund")
when { context.args.amount > 500 };
`;

export function EditorCard({
  draft,
  check,
  editor,
}: {
  draft: Draft;
  check: Check;
  editor: RefObject<EditorHandle | null>;
}) {
  const mayChange = useMayChange();
  function addExample() {
    draft.set(check.isEmpty ? EXAMPLE : `${EXAMPLE}\n${draft.text}`);
    editor.current?.goTo({ line: 1, column: 1 });
  }
  const buttons = (
    <>
      {!draft.text.includes(EXAMPLE_ID) && (
        <button type="button" className="small" onClick={addExample}>
          Add example
        </button>
      )}
      {draft.isChanged && (
        <ChangeButton
          label="Discard draft"
          className="small"
          title="Discard the draft"
          confirm="Discard"
          isDangerous
          change={async () => void draft.discard()}
        >
          <p>The editor will revert to the active version. Agents are not affected.</p>
        </ChangeButton>
      )}
    </>
  );
  const warnings = check.result?.warnings.map((warning) => (
    <Notice key={warning} tone="warn">
      <Message>{warning}</Message>
    </Notice>
  ));
  const outdatedWarning = draft.isOvertaken && (
    <Notice tone="warn">
      Another version was activated after you started this draft. Activating the draft will replace that version
      entirely.
    </Notice>
  );
  const source = { text: draft.text };
  return (
    <Card title="Draft" actions={buttons}>
      <p className="muted">
        A <code>permit</code> rule allows actions. A <code>forbid</code> rule blocks them or requires approval.{" "}
        <a href="/docs/how-to/policies.html">How to write rules</a>
      </p>
      <Editor
        ref={editor}
        text={draft.text}
        problems={check.isEmpty ? NONE : check.isCurrent ? check.result?.problems : undefined}
        onChange={draft.set}
      />
      <Problems problems={check.result?.problems ?? NONE} onChoose={(problem) => editor.current?.goTo(problem)} />
      {warnings}
      {outdatedWarning}
      {!draft.isKept && (
        <Notice tone="warn">Your browser cannot save the draft. It will be lost when you leave this page.</Notice>
      )}
      <Failure error={check.error} />
      <div className="card-head">
        <p className="row" role="status">
          <Status draft={draft} check={check} />
        </p>
        <div className="row">
          {check.error && (
            <button type="button" onClick={check.retry}>
              Validate again
            </button>
          )}
          {mayChange && draft.isChanged && check.isUsable && (
            <ActivateButton label="Activate" className="primary" source={source}>
              {warnings}
              {outdatedWarning}
            </ActivateButton>
          )}
        </div>
      </div>
      {!mayChange && (
        <small>You can edit and test a draft in this browser, but only an administrator can activate it.</small>
      )}
    </Card>
  );
}

const NONE: Schemas["PolicyProblem"][] = [];

/** Renders a validator message, formatting text between backticks as code. */
function Message({ children }: { children: string }) {
  const parts = children.split(/`([^`]+)`/).map((text, at) => ({ text, at }));
  return parts.map(({ text, at }) =>
    at % 2 === 0 ? (
      <Text key={at}>{text}</Text>
    ) : (
      <code key={at}>
        <Text>{text}</Text>
      </code>
    ),
  );
}

function Status({ draft, check: { result, error, isEmpty, isCurrent } }: { draft: Draft; check: Check }) {
  if (isEmpty) return <span className="muted">Write a rule, or add the example.</span>;
  if (!result || !isCurrent) return <span className="muted">{error ? "Not validated" : "Validating…"}</span>;
  if (result.problems.length > 0) return <Badge tone="bad">{count(result.problems.length, "error")}</Badge>;
  return (
    <>
      {result.warnings.length > 0 ? (
        <Badge tone="warn">{`valid, with ${count(result.warnings.length, "warning")}`}</Badge>
      ) : (
        <Badge tone="good">valid</Badge>
      )}
      <span className="muted">
        {count(result.rules ?? 0, "rule")}, {draft.isChanged ? "not activated" : "same as the active version"}
      </span>
    </>
  );
}

function Problems({
  problems,
  onChoose,
}: {
  problems: Schemas["PolicyProblem"][];
  onChoose: (problem: Schemas["PolicyProblem"]) => void;
}) {
  if (problems.length === 0) return null;
  return (
    <ul className="problems" aria-label="Validation errors">
      {[...new Map(problems.map((problem) => [JSON.stringify(problem), problem]))].map(([key, problem]) => (
        <li key={key}>
          <button type="button" className="small" onClick={() => onChoose(problem)}>
            <span className="visually-hidden">Go to </span>
            {problem.line}:{problem.column}
          </button>
          <p>
            <Message>{problem.message}</Message>
            {problem.help && (
              <small>
                <Message>{problem.help}</Message>
              </small>
            )}
          </p>
        </li>
      ))}
    </ul>
  );
}
