// Parses answers that have an agent's arguments. An approver must see every field and every digit of them.
import { isSafeNumber, LosslessNumber, parse } from "lossless-json";

/** A string with the colon that makes it a name, or a brace. */
const TOKEN = /("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?|[{}]/g;
/** The fields whose content is the agent's. */
const CONTENT = ["args", "context"];

/** Numbers the names that an object repeats. Masking makes equal names of different ones, such as mail addresses. */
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

/** Turns the node's own long numbers into plain ones. That moves a time by less than a microsecond. */
function roundOwnNumbers(value: unknown): void {
  if (typeof value !== "object" || value === null) return;
  for (const [name, field] of Object.entries(value).filter(([name]) => !CONTENT.includes(name))) {
    if (field instanceof LosslessNumber) Object.assign(value, { [name]: Number(field.value) });
    else roundOwnNumbers(field);
  }
}

/** In arguments, a number that JavaScript would round is a `LosslessNumber`. */
export function parseJson(json: string): unknown {
  const number = (digits: string) => (isSafeNumber(digits) ? Number(digits) : new LosslessNumber(digits));
  const value = parse(withUniqueNames(json), null, number);
  roundOwnNumbers(value);
  return value;
}
