// A stacked column chart over time. It uses plain HTML elements, so it inherits the page's width, colours and font.
import { max, nice, sum, ticks } from "d3-array";
import type { Schemas } from "../api/client";
import { number } from "../lib/format";
import type { Tone } from "./Badge";
import type { Period } from "./Period";

export interface Series {
  name: string;
  tone: Tone;
}

/** A chart column. `values` has one value per series, or is null if the values are unknown. */
export interface Column {
  label: string;
  values: number[] | null;
}

export const VERDICTS: Series[] = [
  { name: "Allowed", tone: "note" },
  { name: "Escalated", tone: "warn" },
  { name: "Blocked", tone: "bad" },
];

const compact = (value: number) => value.toLocaleString("en", { notation: "compact", maximumFractionDigits: 1 });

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
      <div
        className="plot-area"
        role="img"
        aria-label={`${title}. ${highest ? `Highest at ${describe(highest)}` : "Values unknown"}.`}
      >
        {ticks(0, top, 2).map((tick) => (
          <div key={tick} className="tick" style={{ bottom: `${(100 * tick) / top}%` }}>
            <span>{(format ?? compact)(tick)}</span>
          </div>
        ))}
        {columns.map((column) => (
          <div key={column.label} className={column.values ? "column" : "column unknown"} title={describe(column)}>
            {column.values?.map(
              (value, at) =>
                value > 0 && (
                  <i
                    key={series[at]?.name}
                    className={series[at]?.tone}
                    style={{ height: `${(100 * value) / top}%` }}
                  />
                ),
            )}
          </div>
        ))}
      </div>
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

const HOUR = new Intl.DateTimeFormat("en-GB", { weekday: "short", hour: "2-digit", minute: "2-digit" });
const DAY = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", timeZone: "UTC" });

/**
 * Returns a column for every hour or UTC day of the period, including the intervals that the node omits because they
 * have no records.
 */
export function columnsOf(
  stats: Schemas["StatsView"],
  { step }: Period,
  values: (row?: Schemas["StatsRow"]) => number[],
): Column[] {
  const stepMs = step === "hour" ? 3_600_000 : 86_400_000;
  const rows = new Map(stats.rows.map((row) => [Date.parse(row.time ?? ""), row]));
  const [first, last] = [
    Math.floor(Date.parse(stats.from) / stepMs),
    Math.floor(Math.max(Date.now(), ...rows.keys()) / stepMs),
  ];
  return Array.from({ length: last - first + 1 }, (_, at) => {
    const time = (first + at) * stepMs;
    const isUnknown = !rows.has(time) && !!stats.missing_partitions?.length;
    return { label: (step === "hour" ? HOUR : DAY).format(time), values: isUnknown ? null : values(rows.get(time)) };
  });
}
