// Displays untrusted strings, such as those written by agents. They are never interpreted as markup, and their control
// characters cannot hide or reorder the surrounding text.
import { stringify } from "lossless-json";
import type { ReactNode } from "react";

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

/** The placeholder for content that was not stored in the audit trail. */
export const OMITTED = '"[OMITTED]"';

/** Formats an action's arguments as one line of JSON, truncated to 240 characters. */
export function inline(args: unknown): string {
  return args === undefined || args === null ? "" : (stringify(args) ?? "").slice(0, 240);
}

/** Shows all fields of an object in full. Strings appear as the tool would receive them, and other values as JSON. */
export function Fields({ value }: { value: unknown }) {
  const fields = isRecord(value)
    ? Object.entries(value)
    : value === null || value === undefined
      ? []
      : [["value", value] as const];
  if (fields.length === 0) return <p className="muted">No arguments.</p>;
  return (
    <dl className="fields">
      {fields.map(([name, field]) => (
        <div key={name}>
          <dt>
            <Text>{name}</Text>
          </dt>
          <dd className={typeof field === "string" ? undefined : "literal"}>
            <Text>{typeof field === "string" && field !== "" ? field : stringify(field, null, 2)}</Text>
          </dd>
        </div>
      ))}
    </dl>
  );
}
