// The period that a page is about.
import { useParam } from "../lib/address";

const HOUR_MS = 3_600_000;
const PERIODS = {
  "24h": { label: "24 hours", hours: 24, step: "hour" },
  "7d": { label: "7 days", hours: 7 * 24, step: "day" },
  "30d": { label: "30 days", hours: 30 * 24, step: "day" },
} as const;

type Name = keyof typeof PERIODS;
export type Period = ReturnType<typeof usePeriod>;

/** The period in the address. It begins at a whole hour, as the node's sums do, and ends now. */
export function usePeriod(usual: Name) {
  const [given, set] = useParam("period");
  const name = given && Object.hasOwn(PERIODS, given) ? (given as Name) : usual;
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
