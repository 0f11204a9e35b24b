// Tiles that show the key figures at the top of a page.
import { Link } from "wouter";
import type { Schemas } from "../api/client";
import { address, type Params } from "../lib/address";
import { money, number } from "../lib/format";
import type { Tone } from "./Badge";
import { isComplete } from "./Loaded";

interface TileProps {
  label: string;
  /** The figure to show. `undefined` means unknown, and is shown as a question mark. */
  value: number | string | undefined;
  /** True if the data is incomplete, so that the actual figure may be higher than `value`. */
  isLowerBound?: boolean;
  tone?: Tone;
  href?: string;
}

export function Tile({ label, value, isLowerBound, tone, href }: TileProps) {
  const isZero = value === 0 || value === "–";
  const isKnown = value !== undefined && !(isLowerBound && isZero);
  const text = isKnown ? `${isLowerBound ? "≥ " : ""}${typeof value === "number" ? number(value) : value}` : "?";
  const content = (
    <>
      <small>{label}</small>
      <strong className={isKnown && !isZero ? tone : undefined} title={isKnown ? undefined : "Unknown"}>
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

/** Shows the number of decisions, the number of blocked actions and the spend in a period. */
export function Totals({
  stats,
  filter,
  spend = address("/decisions", filter),
}: {
  stats: { data?: Schemas["StatsView"]; error: unknown };
  /** The search that finds the records behind the totals. */
  filter: Params;
  /** The target of the tile for spend. The default is the search. */
  spend?: string;
}) {
  const total = stats.error ? undefined : stats.data?.total;
  const isLowerBound = stats.data && !isComplete(stats.data);
  return (
    <>
      <Tile
        label="Decisions"
        value={total?.decisions}
        href={address("/decisions", { ...filter, kind: "decision" })}
        isLowerBound={isLowerBound}
      />
      <Tile
        label="Blocked"
        value={total?.blocked}
        isLowerBound={isLowerBound}
        tone="bad"
        href={address("/decisions", { ...filter, verdict: "block" })}
      />
      <Tile label="Spent" value={total && money(total.spend)} isLowerBound={isLowerBound} href={spend} />
    </>
  );
}
