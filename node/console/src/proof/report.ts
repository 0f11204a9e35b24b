// Verifies a signed report offline, like `nethical audit report verify`. A report is an HTML file that is divided into
// sections and ends with a signed note listing each section's SHA-256 digest. The format is defined in
// cluster/audit/format/src/report.rs.
import { sha256 } from "@noble/hashes/sha2.js";
import { bytesToHex, utf8ToBytes } from "@noble/hashes/utils.js";
import { exceeds, parseNote, type VerifierKey, verifyNote } from "./note.ts";

const KEY_NAME = "nethical/report";
const FORMAT = "nethical report v1";
const REPORT_BYTES_MAX = 64 * 1024 * 1024;
const SECTION_START = "<!--section ";
const NOTE_START = "<!--signed\n";
const NOTE_END = "-->\n";
/** Maximum number of sections. Any further content is treated as part of the last section. */
const SECTIONS_MAX = 64;
const UNSIGNED = 'The final "signature" section of the report is missing, was changed, or is followed by extra data.';

type Section = { name: string; digest: string };

/**
 * Verifies a report against the verifier key of any of the cluster's logs. Returns the signed metadata lines
 * (percent-encoded, such as "tenant shop") and the section names in order.
 *
 * `file` must be the exact file content. `Blob.text()` drops a byte order mark and replaces invalid bytes, so decode
 * the file with `new TextDecoder("utf-8", { fatal: true, ignoreBOM: true })`.
 *
 * Throws if none of `keys` signed the report, or if a section was modified. The error names the first modified section.
 */
export function verifyReport(file: string, keys: VerifierKey[]): { facts: string[]; sections: string[] } {
  if (exceeds(file, REPORT_BYTES_MAX)) throw new Error("This file is too large to be a report.");
  const start = file.lastIndexOf(NOTE_START);
  if (start < 0 || !file.endsWith(NOTE_END)) throw new Error(UNSIGNED);
  const lines = openManifest(file.slice(start + NOTE_START.length, -NOTE_END.length), keys);
  const signed = lines.flatMap((line): Section[] => {
    const [, name, digest] = /^section ([^ ]*) (.*)$/s.exec(line) ?? [];
    return name === undefined || digest === undefined ? [] : [{ name, digest }];
  });
  const found = sections(file.slice(0, start));
  for (let at = 0; at < Math.max(signed.length, found.length); at++) {
    if (signed[at]?.digest === found[at]?.digest) continue;
    const name = JSON.stringify((signed[at] ?? found[at])?.name.slice(0, 40));
    throw new Error(`The section ${name} was changed, added, moved or removed after the report was signed.`);
  }
  return { facts: lines.filter((line) => !line.startsWith("section ")), sections: signed.map(({ name }) => name) };
}

/** Verifies the report's signed note, and returns the lines that follow the format line and the signature count. */
function openManifest(text: string, keys: VerifierKey[]): string[] {
  // Reject angle brackets, which could close the HTML comment around the note and make unsigned text visible.
  const note = /[<>]/.test(text) ? undefined : parseNote(text);
  if (!note) throw new Error(UNSIGNED);
  verifyNote(note, KEY_NAME, keys, "The report");
  const [format, count, ...lines] = note.text.slice(0, -1).split("\n");
  if (format !== FORMAT || count !== `signatures ${note.signatures.length}`) throw new Error(UNSIGNED);
  return lines;
}

function sections(content: string): Section[] {
  const parts = content.split(SECTION_START);
  if (parts.length > SECTIONS_MAX) parts.push(parts.splice(SECTIONS_MAX - 1).join(SECTION_START));
  return parts.map((part, at) => ({
    name: at === 0 ? "head" : (part.split("-->", 1)[0] ?? ""),
    digest: bytesToHex(sha256(utf8ToBytes(part))),
  }));
}
