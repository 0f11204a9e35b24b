// Numbers, money and lengths of time as people read them.

const MICROS = "_micros";

export function number(value: number): string {
  return Number(value).toLocaleString("en");
}

/** "1 agent", "2 agents". */
export function count(value: number, noun: string): string {
  return `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
}

export function isMoney(unit: string): boolean {
  return /^[a-z]{3}_micros$/.test(unit);
}

/** An amount with its unit. Money is counted in millionths. It is rounded to cents, unless it is less or `isExact`. */
export function amount(value: number, unit: string, isExact = false): string {
  if (!isMoney(unit)) return `${number(value)} ${value === 1 ? unit.replace(/(request|token)s/, "$1") : unit}`;
  const [currency, whole] = [unit.slice(0, -MICROS.length), Number(value) / 1e6];
  return whole.toLocaleString("en", {
    style: "currency",
    currency,
    maximumFractionDigits: isExact || Math.abs(whole) < 0.01 ? 6 : 2,
  });
}

/** The money among amounts by unit, or a dash. */
export function money(amounts: Record<string, number>): string {
  const spent = Object.entries(amounts).filter(([unit]) => isMoney(unit));
  return spent.map(([unit, value]) => amount(value, unit)).join(" + ") || "–";
}

/** A length of time in its largest unit. */
export function duration(seconds: number): string {
  if (seconds < 60) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 3_600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 2 * 86_400) return `${Math.floor(seconds / 3_600)} h`;
  return `${Math.floor(seconds / 86_400)} days`;
}

/** Begins a node's text with a capital letter, and ends it with a full stop. */
export function sentence(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1) + (/[.?!]$/.test(text) ? "" : ".");
}
