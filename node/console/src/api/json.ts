// Parses responses that contain an action's arguments. `JSON.parse` would drop duplicate keys and round long numbers,
// but an approver must see every field and every digit.
import { isSafeNumber, LosslessNumber, parse } from "lossless-json";

/** Matches a brace, or a JSON string together with the colon that follows it if the string is an object key. */
const TOKEN = /("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?|[{}]/g;
/** The fields that contain data supplied by the agent. */
const CONTENT = ["args", "context"];

/**
 * Appends `#2`, `#3` and so on to duplicate keys in an object. Masking can create duplicates: for example, two
 * different email addresses both become `[EMAIL_ADDRESS]`.
 */
function withUniqueNames(json: string): string {
  const objects: Map<string, number>[] = [];
  return json.replace(TOKEN, (token, quoted: string, colon?: string) => {
    if (token === "{") objects.push(new Map());
    if (token === "}") objects.pop();
    const names = objects.at(-1);
    if (!colon || !names) return token;
    const given: string = JSON.parse(quoted);
    let [name, count] = [given, names.get(given) ?? 1];
    while (names.has(name)) name = `${given} #${++count}`;
    names.set(name, 1).set(given, count);
    return `${JSON.stringify(name)}:`;
  });
}

/**
 * Converts long numbers outside the agent's data to JavaScript numbers. The rounding changes a nanosecond timestamp by
 * less than a microsecond.
 */
function roundMetadataNumbers(value: unknown): void {
  if (typeof value !== "object" || value === null) return;
  for (const [name, field] of Object.entries(value).filter(([name]) => !CONTENT.includes(name))) {
    if (field instanceof LosslessNumber) Object.assign(value, { [name]: Number(field.value) });
    else roundMetadataNumbers(field);
  }
}

/** Parses JSON. In an action's arguments and context, numbers that JavaScript would round become `LosslessNumber`s. */
export function parseJson(json: string): unknown {
  const number = (digits: string) => (isSafeNumber(digits) ? Number(digits) : new LosslessNumber(digits));
  const value = parse(withUniqueNames(json), null, number);
  roundMetadataNumbers(value);
  return value;
}
