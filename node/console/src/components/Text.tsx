// Shows what agents wrote. It is always text, never markup, and nothing in it can hide or turn its neighbours around.
import { stringify } from "lossless-json";
import type { ReactNode } from "react";

/** Characters that show nothing or look like a space, except for the space, the tab and the line feed. */
const INVISIBLE = /((?![ \t\n])[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\u2800])/u;

/** Replaces each invisible character by its number in brackets. */
export function visible(text: string): string {
  return text.replace(new RegExp(INVISIBLE, "gu"), (sign) => `[${codePoint(sign)}]`);
}

function codePoint(sign: string): string {
  return `U+${sign.codePointAt(0)?.toString(16).toUpperCase().padStart(4, "0")}`;
}

/** A text from outside, with its invisible characters marked. */
export function Text({ children }: { children: string | null | undefined }) {
  const parts = (children ?? "").split(INVISIBLE);
  // A mark is an element, and a megabyte of them would freeze the page.
  if (parts.length > 2_000) return <bdi>{visible(children ?? "")}</bdi>;
  const shown = parts.map((part, at): ReactNode => {
    return at % 2 === 0 ? (
      part
    ) : (
      <mark key={at} title="An invisible character">
        {codePoint(part)}
      </mark>
    );
  });
  return <bdi>{shown}</bdi>;
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && Object.getPrototypeOf(value) === Object.prototype;
}

/** Stands for content that the audit trail has not kept. */
export const OMITTED = '"[OMITTED]"';

/** The arguments of an action in one line. */
export function inline(args: unknown): string {
  return args === undefined || args === null ? "" : (stringify(args) ?? "").slice(0, 240);
}

/** All fields of an object, whole. Texts are shown as the tool would get them, and other values as JSON. */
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
