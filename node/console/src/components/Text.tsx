// Displays untrusted strings, such as those written by agents. They are never interpreted as markup, and their control
// characters cannot hide or reorder the surrounding text.
import { stringify } from "lossless-json";
import { type ReactNode, useState } from "react";
import { count } from "../lib/format";

/** Matches characters that are invisible or look like a space, except for space, tab and line feed. */
const INVISIBLE = /((?![ \t\n])[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\u2800])/u;

/** Replaces each invisible character with its code point in brackets, such as `[U+202E]`. */
export function visible(text: string): string {
  return text.replace(new RegExp(INVISIBLE, "gu"), (character) => `[${codePoint(character)}]`);
}

function codePoint(character: string): string {
  return `U+${character.codePointAt(0)?.toString(16).toUpperCase().padStart(4, "0")}`;
}

/** Renders an untrusted string, with each invisible character shown as a highlighted code point. */
export function Text({ children }: { children: string | null | undefined }) {
  const parts = (children ?? "").split(INVISIBLE);
  // Each highlight is a DOM element, and too many of them would freeze the page, so fall back to plain text.
  if (parts.length > 2_000) return <bdi>{visible(children ?? "")}</bdi>;
  const shown = parts.map((part, at): ReactNode => {
    return at % 2 === 0 ? (
      part
    ) : (
      <mark key={at} title="Invisible character">
        {codePoint(part)}
      </mark>
    );
  });
  return <bdi>{shown}</bdi>;
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && Object.getPrototypeOf(value) === Object.prototype;
}

/** The size above which a value is folded, in characters and in lines. */
const FOLD = { characters: 300, lines: 6 };
/** Maximum number of fields that are shown before the rest is folded. */
const FIELDS_MAX = 12;

/** Shows the beginning of a long text, with a button that shows all of it. */
export function Folded({ children: text }: { children: string }) {
  const [isOpen, setOpen] = useState(false);
  // Remove a trailing high surrogate, so that the cut does not split a character.
  const start = text
    .slice(0, FOLD.characters)
    .replace(/[\ud800-\udbff]$/, "")
    .split("\n", FOLD.lines)
    .join("\n");
  if (start === text) return <Text>{text}</Text>;
  return (
    <>
      <Text>{isOpen ? text : `${start}…`}</Text>
      <button type="button" className="small unfold" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
        {isOpen ? "Show less" : `Show all ${count(text.length, "character")}`}
      </button>
    </>
  );
}

/**
 * Shows all fields of an object, and folds long values and long lists. Strings appear as the tool would receive them,
 * and other values as JSON.
 */
export function Fields({ value }: { value: unknown }) {
  if (value === null || value === undefined) return <Fields value={{}} />;
  const fields = Object.entries(isRecord(value) ? value : { value });
  if (fields.length === 0) return <p className="muted">No arguments.</p>;
  const rest = fields.slice(FIELDS_MAX);
  return (
    <>
      <FieldList fields={fields.slice(0, FIELDS_MAX)} />
      {rest.length > 0 && (
        <details>
          <summary>{count(rest.length, "more field")}</summary>
          <FieldList fields={rest} />
        </details>
      )}
    </>
  );
}

function FieldList({ fields }: { fields: [string, unknown][] }) {
  return (
    <dl className="fields">
      {fields.map(([name, field]) => (
        <div key={name}>
          <dt>
            <Folded>{name}</Folded>
          </dt>
          <dd className={typeof field === "string" ? undefined : "literal"}>
            <Folded>{typeof field === "string" && field !== "" ? field : (stringify(field, null, 2) ?? "")}</Folded>
          </dd>
        </div>
      ))}
    </dl>
  );
}
