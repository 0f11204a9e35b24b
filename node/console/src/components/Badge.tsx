// A status label that is coloured according to its text. The text is always shown, so colour is never the only cue.

export type Tone = "good" | "note" | "warn" | "bad" | "plain";

const TONES: Record<Tone, string[]> = {
  good: ["allow", "active", "approved", "used", "confirmed", "ready", "healthy", "erased", "committed", "low"],
  note: ["restrict", "restricted", "revealed", "withdrawn"],
  warn: ["escalate", "pending", "partly-approved", "degraded", "erasing", "high", "draining", "leaving", "observe"],
  bad: [
    "block",
    "terminate",
    "quarantined",
    "terminated",
    "denied",
    "declined",
    "unreachable",
    "elevated",
    "unavailable",
  ],
  plain: [],
};

/** The console's names for states that the API names differently. */
const LABELS = new Map([
  ["denied", "rejected"],
  ["partly-approved", "partly approved"],
  ["quarantined", "on hold"],
]);

export function toneOf(word: string): Tone {
  return (Object.keys(TONES) as Tone[]).find((tone) => TONES[tone].includes(word)) ?? "plain";
}

export function Badge({ children, tone }: { children: string; tone?: Tone }) {
  return <span className={`badge ${tone ?? toneOf(children)}`}>{LABELS.get(children) ?? children}</span>;
}
