// A stacked column chart over time. It uses plain HTML elements, so it inherits the page's width, colours and font.
import { groups, max, nice, range, sum, ticks } from "d3-array";
import { Link } from "wouter";
import type { Schemas } from "../api/client";
import { address, type Params } from "../lib/address";
import { compact, number } from "../lib/format";
import type { Tone } from "./Badge";
import type { Step } from "./Period";

export interface Series {
  name: string;
  tone: Tone;
}

/** A chart column. `values` has one value per series, or is null if the values are unknown. */
export interface Column {
  label: string;
  values: number[] | null;
  /** The page that lists the column's records. */
  href?: string;
}

export const VERDICTS: Series[] = [
  { name: "Allowed", tone: "note" },
  { name: "Escalated", tone: "warn" },
  { name: "Blocked", tone: "bad" },
];

interface PlotProps {
  title: string;
  series: Series[];
  columns: Column[];
  /** Formats a value for display. By default, values are formatted as counts. */
  format?: (value: number) => string;
}

export function Plot({ title, series, columns, format }: PlotProps) {
  const peak = max(columns, (column) => sum(column.values ?? [])) ?? 0;
  const [, top] = nice(0, Math.max(peak, 2), 2);
  const formatValue = format ?? number;
  const describe = ({ label, values }: Column) => {
    const parts = values?.map((value, at) => `${formatValue(value)} ${series[at]?.name.toLowerCase()}`);
    return `${label}: ${parts?.join(", ") ?? "unknown"}`;
  };
  const highest = columns.findLast((column) => column.values && sum(column.values) === peak);
  const labels = [0, 0.5, 1].map((share) => columns[Math.round(share * (columns.length - 1))]?.label);
  return (
    <figure className="plot">
      <figure
        className="plot-area"
        aria-label={`${title}. ${highest ? `Highest at ${describe(highest)}` : "Values unknown"}.`}
      >
        {ticks(0, top, 2).map((tick) => (
          <div key={tick} className="tick" style={{ bottom: `${(100 * tick) / top}%` }}>
            <span>{(format ?? compact)(tick)}</span>
          </div>
        ))}
        {columns.map((column) => {
          const bars = column.values?.map(
            (value, at) =>
              value > 0 && (
                <i key={series[at]?.name} className={series[at]?.tone} style={{ height: `${(100 * value) / top}%` }} />
              ),
          );
          const text = describe(column);
          return column.href && column.values?.some(Boolean) ? (
            <Link key={column.label} className="column" href={column.href} title={text} aria-label={text}>
              {bars}
            </Link>
          ) : (
            <div key={column.label} className={column.values ? "column" : "column unknown"} title={text}>
              {bars}
            </div>
          );
        })}
      </figure>
      <div className="plot-axis" aria-hidden>
        {[...new Set(labels)].map((label) => (
          <span key={label}>{label}</span>
        ))}
      </div>
      {series.length > 1 && (
        <figcaption>
          {series.map(({ name, tone }) => (
            <span key={name}>
              <i className={tone} />
              {name}
            </span>
          ))}
        </figcaption>
      )}
    </figure>
  );
}

const HOUR_MS = 3_600_000;
const LABELS: Record<Step, Intl.DateTimeFormatOptions> = {
  hour: { weekday: "short", hour: "2-digit", minute: "2-digit", timeZoneName: "short" },
  day: { day: "numeric", month: "short" },
  month: { month: "short", year: "numeric" },
};

/**
 * Returns a column for every hour, day or month of the period until now, including the intervals that the node omits
 * because they have no records. The labels are in the response's time zone. Each column links to the records of
 * its interval that match `filter`.
 */
export function columnsOf(
  stats: Schemas["StatsView"],
  { step }: { step: Step },
  filter: Params,
  values: (row?: Schemas["StatsRow"]) => number[],
): Column[] {
  const format = new Intl.DateTimeFormat("en-GB", { ...LABELS[step], timeZone: stats.timezone });
  // In a zone such as Asia/Kolkata, the node starts a day up to 45 minutes before midnight.
  const labelOf = (time: number) => format.format(step === "hour" ? time : time + 0.75 * HOUR_MS);
  const times = stats.rows.map((row) => Date.parse(row.time ?? ""));
  const rows = new Map(times.map((time, at) => [labelOf(time), stats.rows[at]]));

  const end = Math.min(Date.parse(stats.to), Math.max(Date.now(), ...times) + 1);
  const hours = range(Date.parse(stats.from), end, HOUR_MS);
  return groups(hours, labelOf).map(([label, starts]) => {
    const from = new Date(Math.min(...starts)).toISOString();
    const to = new Date(Math.max(...starts) + HOUR_MS).toISOString();
    const href = address("/decisions", { ...filter, from, to });
    const isUnknown = !rows.has(label) && !!stats.missing_partitions?.length;
    return { label, href, values: isUnknown ? null : values(rows.get(label)) };
  });
}
