// The few numbers at the top of a page.
import { Link } from "wouter";
import type { Schemas } from "../api/client";
import { money, number } from "../lib/format";
import type { Tone } from "./Badge";
import { isComplete } from "./Loaded";

interface TileProps {
  label: string;
  /** Undefined while it is not known. */
  value: number | string | undefined;
  /** True if there may be more than `value`. */
  isLowerBound?: boolean;
  tone?: Tone;
  href?: string;
}

export function Tile({ label, value, isLowerBound, tone, href }: TileProps) {
  const isNothing = value === 0 || value === "–";
  const isKnown = value !== undefined && !(isLowerBound && isNothing);
  const text = isKnown ? `${isLowerBound ? "≥ " : ""}${typeof value === "number" ? number(value) : value}` : "?";
  const content = (
    <>
      <small>{label}</small>
      <strong className={isKnown && !isNothing ? tone : undefined} title={isKnown ? undefined : "Not known"}>
        {text}
      </strong>
    </>
  );
  return href ? (
    <Link className="tile" href={href}>
      {content}
    </Link>
  ) : (
    <div className="tile">{content}</div>
  );
}

/** Tiles for the totals of a period. */
export function Totals({
  stats,
  refusals,
  spend,
}: {
  stats: { data?: Schemas["StatsView"]; error: unknown };
  refusals?: string;
  spend?: string;
}) {
  const total = stats.error ? undefined : stats.data?.total;
  const isLowerBound = stats.data && !isComplete(stats.data);
  return (
    <>
      <Tile label="Decisions" value={total?.decisions} isLowerBound={isLowerBound} />
      <Tile label="Refused" value={total?.blocked} isLowerBound={isLowerBound} tone="bad" href={refusals} />
      <Tile label="Spent" value={total && money(total.spend)} isLowerBound={isLowerBound} href={spend} />
    </>
  );
}
