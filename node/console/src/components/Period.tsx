// The selector for the time period that a page covers.
import { useParam } from "../lib/address";

const HOUR_MS = 3_600_000;
const PERIODS = {
  "24h": { label: "24 hours", hours: 24, step: "hour" },
  "7d": { label: "7 days", hours: 7 * 24, step: "day" },
  "30d": { label: "30 days", hours: 30 * 24, step: "day" },
} as const;

type Name = keyof typeof PERIODS;
export type Period = ReturnType<typeof usePeriod>;

/**
 * Returns the period selected in the URL, or `fallback` if there is none. The period ends now, and starts on a full
 * hour because the node aggregates statistics by hour.
 */
export function usePeriod(fallback: Name) {
  const [given, set] = useParam("period");
  const name = given && Object.hasOwn(PERIODS, given) ? (given as Name) : fallback;
  const from = new Date((Math.floor(Date.now() / HOUR_MS) - PERIODS[name].hours) * HOUR_MS);
  return { ...PERIODS[name], name, from: from.toISOString().replace(".000", ""), set };
}

export function PeriodPicker({ period }: { period: Period }) {
  return (
    <fieldset className="segments" aria-label="Period">
      {Object.entries(PERIODS).map(([name, { label }]) => (
        <button key={name} type="button" aria-pressed={name === period.name} onClick={() => period.set(name)}>
          {label}
        </button>
      ))}
    </fieldset>
  );
}
