// Linear forecasts of spend. Rates are in units per second, and durations are in seconds.
import type { Schemas } from "../api/client";

/** The number of hours over which the recent rate is averaged. */
export const RECENT_HOURS = 7 * 24;
const DAY_S = 86_400;

type Stats = Schemas["StatsView"];

/** Returns the average rate of the rows that `matches` selects from the last {@link RECENT_HOURS} hours. */
function recentRate(recent: Stats, unit: string, matches: (row: Schemas["StatsRow"]) => boolean): number {
  return recent.rows.filter(matches).reduce((sum, row) => sum + (row.spend[unit] ?? 0), 0) / (RECENT_HOURS * 3_600);
}

/** Returns the average rate in a window. Its first thirtieth counts in full, so that one early call is no trend. */
function windowRate(spent: number, elapsed: number, length: number): number {
  return spent / Math.max(elapsed, length / 30);
}

/** Returns the expected spend at the end of the month, by unit, at the higher of the month's and the recent rate. */
export function monthForecast(month: Stats, recent: Stats): Record<string, number> {
  const length = (Date.parse(month.to) - Date.parse(month.from)) / 1_000;
  const left = Math.max(0, Date.parse(month.to) - Date.now()) / 1_000;
  const units = Object.keys({ ...recent.total.spend, ...month.total.spend });
  return Object.fromEntries(
    units.map((unit) => {
      const spent = month.total.spend[unit] ?? 0;
      const lately = (recent.total.spend[unit] ?? 0) / (RECENT_HOURS * 3_600);
      return [unit, spent + left * Math.max(0, lately, windowRate(spent, length - left, length))];
    }),
  );
}

function windowLength({ limit, reset_s }: Schemas["LimitUsage"]): number | undefined {
  if (limit.kind === "budget") return limit.window_s;
  if (limit.kind !== "calendar") return undefined;
  if (limit.window !== "month") return limit.window === "day" ? DAY_S : 7 * DAY_S;
  // Two days before the reset is within the budget's month in every time zone.
  const inside = new Date(Date.now() + ((reset_s ?? 0) - 2 * DAY_S) * 1_000);
  return new Date(Date.UTC(inside.getUTCFullYear(), inside.getUTCMonth() + 1, 0)).getUTCDate() * DAY_S;
}

/**
 * Returns the time until a budget runs out, `Infinity` if it resets first, or `undefined` if there is no forecast.
 *
 * A new budget has counted only part of its window, so the recent rate of its agents is used if that is higher.
 * `recent` is grouped by agent, and cannot give the rate of a user, session, tool or cohort.
 */
export function timeLeft(counter: Schemas["LimitUsage"], recent: Stats | undefined): number | undefined {
  const { limit, key, spent, remaining } = counter;
  const reset_s = counter.reset_s ?? 0;
  const length = windowLength(counter);
  if ((!length && limit.kind !== "lifetime") || counter.missing_partitions?.length) return undefined;

  const agent = limit.agent ?? key?.agent;
  const isByAgent = limit.key.every((part) => part === "tenant" || (part === "agent" && agent));
  const isFiltered = limit.cohort || limit.tool || limit.tools?.length;
  const matches = (row: Schemas["StatsRow"]) =>
    row.tenant === limit.tenant && (!agent || row.agent === agent) && !limit.except?.includes(row.agent ?? "");
  const lately = recent && isByAgent && !isFiltered ? recentRate(recent, limit.unit ?? "requests", matches) : 0;
  const rate = Math.max(lately, length ? windowRate(spent, length - reset_s, length) : 0);
  if (rate <= 0) return undefined;
  return length && reset_s > 0 && remaining / rate >= reset_s ? Infinity : remaining / rate;
}
