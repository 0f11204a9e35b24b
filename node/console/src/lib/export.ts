// Exports audit entries as CSV (RFC 4180) in which no text can become a formula (OWASP, "CSV Injection").
import { stringify } from "lossless-json";
import Papa from "papaparse";
import type { Schemas } from "../api/client";
import { actionOf, type EntryQuery, readEntries } from "../api/reads";
import { meaningOf } from "../components/Entries";
import { isComplete } from "../components/Loaded";
import { visible } from "../components/Text";

/** Most entries of one export, which the browser holds in memory. */
const ENTRIES_MAX = 100_000;
const COLUMNS =
  "time,id,kind,tenant,agent,session,action_kind,action,arguments,verdict,about,outcome,approver,details,usd,decisions";

/** In some countries a spreadsheet also starts a cell at each semicolon. */
function guarded(text: string | null | undefined): string {
  return visible(text ?? "").replace(/(^|;)(?=[\s"]*[=+\-@＝＋－＠])/g, "$1'");
}

/** One entry stands for all repeats of a refusal, and the pages count each of them. */
function decisionsIn({ kind, details }: Schemas["EntryView"]): number {
  return kind === "denials-repeated" ? Number(details?.count ?? 0) : Number(kind === "decision");
}

function cells(entry: Schemas["EntryView"]): (string | number)[] {
  const [{ at, tenant, agent, name, decision, outcome, charged } = {}, action] = [entry.details, actionOf(entry)];
  const approver = entry.kind === "approval-decided" ? (entry.body as { approver?: string } | undefined)?.approver : "";
  const who = [
    at,
    entry.decision_id,
    entry.kind,
    tenant,
    agent ?? (entry.body_state && `(${entry.body_state})`),
    action?.session,
  ];
  const what = [
    action?.kind,
    name,
    stringify(action?.args),
    entry.decision?.verdict,
    decision,
    outcome,
    approver,
    meaningOf(entry),
  ];
  return [...[...who, ...what].map(guarded), Number(charged?.usd_micros ?? 0) / 1e6, decisionsIn(entry)];
}

/** Reads all pages of a query. Throws rather than leave any entry out. */
async function* pagesOf(query: EntryQuery) {
  for (let cursor: string | undefined, more = true; more; ) {
    const page = await readEntries({ ...query, cursor, limit: 1_000 });
    if (!isComplete(page)) throw new Error("Nothing was exported, because some partitions cannot be read here now");
    ({ cursor, more } = page);
    if (page.entries.length > 0) yield page.entries;
  }
}

/** Returns the parts of a file with all entries of a query. Decisions are followed by the refusals that were repeated. */
export async function exportEntries(query: EntryQuery, onProgress: (count: number) => void): Promise<string[]> {
  const parts = [`${COLUMNS}\r\n`];
  let count = 0;
  for (const kind of query.kind === "decision" ? (["decision", "denials-repeated"] as const) : [query.kind]) {
    for await (const entries of pagesOf({ ...query, kind })) {
      count += entries.length;
      if (count > ENTRIES_MAX)
        throw new Error("More than 100,000 entries match. Narrow the search, or use `nethical audit export`");
      parts.push(Papa.unparse(entries.map(cells), { quotes: (cell) => typeof cell === "string" }), "\r\n");
      onProgress(count);
    }
  }
  return parts;
}
