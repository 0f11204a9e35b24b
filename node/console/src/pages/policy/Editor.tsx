// The policy editor. CodeMirror is mounted in a shadow root, where it uses adopted style sheets. In the main document
// it would add a `style` element, which the Content-Security-Policy forbids.
import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { bracketMatching } from "@codemirror/language";
import { type Diagnostic, setDiagnostics } from "@codemirror/lint";
import { Annotation, type Text, Transaction } from "@codemirror/state";
import { EditorView, highlightSpecialChars, keymap, lineNumbers } from "@codemirror/view";
import { type Ref, useEffect, useEffectEvent, useImperativeHandle, useLayoutEffect, useRef } from "react";
import type { Schemas } from "../../api/client";
import { cedar } from "./cedar";

type Problem = Schemas["PolicyProblem"];
type Position = Pick<Problem, "line" | "column">;

export interface EditorHandle {
  goTo(position: Position): void;
}

/** Marks an edit that was made by the console instead of typed by the user. */
const FROM_PAGE = Annotation.define<boolean>();

const theme = EditorView.theme({
  "&": { height: "100%" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { fontFamily: "var(--mono)", lineHeight: "1.55" },
  ".cm-content": { padding: "8px 0", caretColor: "var(--text)" },
  ".cm-line": { padding: "0 10px" },
  ".cm-gutters": { border: "none", background: "var(--sunken)", color: "var(--muted)" },
  ".cm-lineNumbers .cm-gutterElement": { padding: "0 8px 0 10px" },
  ".cm-specialChar": { color: "var(--bad)" },
  "&.cm-focused .cm-matchingBracket": { background: "var(--line)" },
  ".cm-tooltip": { border: "1px solid var(--control)", background: "var(--surface)", maxWidth: "min(480px, 80vw)" },
  // CodeMirror's default underline is an image with a data: URL, which the Content-Security-Policy also forbids.
  ".cm-lintRange-error": {
    backgroundImage: "none",
    textDecoration: "underline wavy var(--bad-fill)",
    textDecorationSkipInk: "none",
  },
});

/**
 * Handles typing over a selection. Chromium's default handling adds an inline style, which violates the
 * Content-Security-Policy.
 */
const typeOver = EditorView.domEventHandlers({
  beforeinput({ inputType, data, cancelable }, view) {
    if (inputType !== "insertText" || !data || !cancelable || view.state.selection.main.empty) return false;
    view.dispatch(view.state.replaceSelection(data), { userEvent: "input.type", scrollIntoView: true });
    return true;
  },
});

const extensions = [
  lineNumbers(),
  history(),
  bracketMatching(),
  highlightSpecialChars({ addSpecialChars: /[\p{Cf}\p{Default_Ignorable_Code_Point}]/u }),
  // Tab is deliberately unbound, so that keyboard users can move the focus out of the editor.
  keymap.of([...defaultKeymap, ...historyKeymap]),
  EditorView.lineWrapping,
  EditorView.contentAttributes.of({ "aria-label": "Policy text", tabindex: "0" }),
  typeOver,
  cedar,
  theme,
];

/** Converts a line and column to an editor offset. The node counts code points, but CodeMirror counts UTF-16 units. */
function offsetOf(doc: Text, { line, column }: Position): number {
  const { from, text } = doc.line(Math.min(Math.max(line, 1), doc.lines));
  return from + [...text].slice(0, Math.max(column - 1, 0)).join("").length;
}

function diagnosticOf(doc: Text, problem: Problem): Diagnostic {
  const from = offsetOf(doc, problem);
  const word = /^("[^"]*"|[@\w.:]+|.)/u.exec(doc.sliceString(from, doc.lineAt(from).to))?.[0] ?? "";
  return { from, to: from + word.length, severity: "error", message: `${problem.message}\n${problem.help}`.trim() };
}

interface EditorProps {
  text: string;
  /** The validation errors for the current `text`, or `undefined` if it has not been validated yet. */
  problems: Problem[] | undefined;
  onChange: (text: string) => void;
  ref: Ref<EditorHandle>;
}

export function Editor({ text, problems, onChange, ref }: EditorProps) {
  const host = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>(null);
  const changed = useEffectEvent(onChange);

  useLayoutEffect(() => {
    const root = host.current?.shadowRoot ?? host.current?.attachShadow({ mode: "open" });
    const listener = EditorView.updateListener.of(({ transactions, state }) => {
      if (transactions.some((each) => each.docChanged && !each.annotation(FROM_PAGE))) changed(state.doc.toString());
    });
    view.current = new EditorView({ root, parent: root, extensions: [extensions, listener] });
    return () => view.current?.destroy();
  }, []);

  useLayoutEffect(() => {
    const doc = view.current?.state.doc;
    if (!doc || doc.toString() === text) return;
    // Keep the initial text out of the undo history, so that undo cannot return to an empty editor.
    const annotations = [FROM_PAGE.of(true), Transaction.addToHistory.of(doc.length > 0)];
    view.current?.dispatch({
      changes: { from: 0, to: doc.length, insert: text },
      selection: { anchor: 0 },
      annotations,
    });
  }, [text]);

  useEffect(() => {
    const state = view.current?.state;
    if (state && problems)
      view.current?.dispatch(
        setDiagnostics(
          state,
          problems.map((each) => diagnosticOf(state.doc, each)),
        ),
      );
  }, [problems]);

  useImperativeHandle(ref, () => ({
    goTo(position) {
      host.current?.scrollIntoView({ block: "nearest" });
      view.current?.focus();
      view.current?.dispatch({
        selection: { anchor: offsetOf(view.current.state.doc, position) },
        scrollIntoView: true,
      });
    },
  }));

  return <div className="editor" ref={host} />;
}
