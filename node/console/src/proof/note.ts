// Signed notes and verifier keys with Ed25519 (c2sp.org/signed-note v1.0.0), as cluster/audit/format/src/note.rs reads
// them. It does without `crypto.subtle`, which browsers withhold from pages that come over plain HTTP.
import { ed25519 } from "@noble/curves/ed25519.js";
import { sha256 } from "@noble/hashes/sha2.js";
import { bytesToHex, concatBytes, utf8ToBytes } from "@noble/hashes/utils.js";
import { base64 } from "@scure/base";

const NOTE_BYTES_MAX = 256 * 1024;
const SIGNATURES_MAX = 64;
/** The type bytes of keys. */
const LOG = 1;
const COSIGNER = 4;

/** An Ed25519 public key of 32 bytes. Only keys of logs verify anything here. */
export type VerifierKey = { name: string; kind: "log" | "cosigner"; publicKey: Uint8Array };

/** One signature line. `keyId` has 8 hex digits. */
type Signature = { name: string; keyId: string; bytes: Uint8Array };

/** A parsed note. Do not trust its text, which ends in a newline, before `verifyNote` has returned. */
export type Note = { text: string; signatures: Signature[] };

/**
 * Parses keys of the form `name+id+key` with white space between them, as `nethical audit key vkey` prints them.
 *
 * Throws if one is malformed, or if none is the key of a log.
 */
export function parseKeys(text: string): VerifierKey[] {
  const keys = (text.match(/\P{White_Space}+/gu) ?? []).map(parseKey);
  if (!keys.some((key) => key.kind === "log")) {
    throw new Error('No key of an audit log was given: use what "nethical audit key vkey --cluster" prints.');
  }
  return keys;
}

function parseKey(text: string): VerifierKey {
  const [, name = "", id = "", encoded = ""] = /^([^+]+)\+([0-9a-fA-F]{8})\+(.+)$/.exec(text) ?? [];
  const bytes = decodeBase64(encoded);
  const type = bytes?.[0];
  if (!isName(name) || bytes?.length !== 33 || (type !== LOG && type !== COSIGNER)) {
    throw new Error('This is not a verifier key: use what "nethical audit key vkey --cluster" prints.');
  }
  const publicKey = bytes.subarray(1);
  if (keyId(name, type, publicKey) !== id.toLowerCase()) {
    throw new Error("The verifier key was changed or copied wrongly: its parts do not match each other.");
  }
  return { name, kind: type === LOG ? "log" : "cosigner", publicKey };
}

/** Parses a text, a blank line, and 1 to 64 signature lines. Returns `undefined` for anything else. */
export function parseNote(note: string): Note | undefined {
  const blank = note.lastIndexOf("\n\n");
  if (blank < 0 || !note.endsWith("\n") || exceeds(note, NOTE_BYTES_MAX) || hasControl(note)) return undefined;
  const lines = note.slice(blank + 2, -1).split("\n");
  if (lines.length > SIGNATURES_MAX) return undefined;
  const signatures = lines.map(parseSignature);
  return signatures.every((one) => one !== undefined) ? { text: note.slice(0, blank + 1), signatures } : undefined;
}

function parseSignature(line: string): Signature | undefined {
  const [, name = "", encoded = ""] = /^\u2014 ([^ ]+) (.+)$/.exec(line) ?? [];
  const bytes = decodeBase64(encoded);
  if (!isName(name) || !bytes || bytes.length <= 4) return undefined;
  return { name, keyId: bytesToHex(bytes.subarray(0, 4)), bytes: bytes.subarray(4) };
}

/**
 * Verifies that one of the log keys among `keys` signed the note under `name`. The keys' own names do not count,
 * because all logs and reports of a cluster have one public key. Signatures by other keys are ignored.
 *
 * Throws if no given key signed, or if one signature by a given key is wrong. `what` names the note in that error.
 */
export function verifyNote(note: Note, name: string, keys: VerifierKey[], what: string): void {
  const publicKeys = keys.filter((key) => key.kind === "log").map((key) => key.publicKey);
  const message = utf8ToBytes(note.text);
  let isSigned = false;
  for (const signature of note.signatures.filter((one) => one.name === name)) {
    const publicKey = publicKeys.find((key) => keyId(name, LOG, key) === signature.keyId);
    if (!publicKey) continue;
    // Without ZIP 215, points must have the canonical encoding of RFC 8032.
    if (signature.bytes.length !== 64 || !ed25519.verify(signature.bytes, message, publicKey, { zip215: false })) {
      throw new Error(`${what} was changed after it was signed.`);
    }
    isSigned = true;
  }
  if (!isSigned) throw new Error(`${what} has no signature by any of the given keys.`);
}

/** Decodes padded base64 (RFC 4648, 4). Returns `undefined` unless the text is the one encoding of its bytes. */
export function decodeBase64(text: string): Uint8Array | undefined {
  try {
    const bytes = base64.decode(text);
    return base64.encode(bytes) === text ? bytes : undefined;
  } catch {
    return undefined;
  }
}

/** True if the text has more than `bytesMax` bytes in UTF-8. */
export function exceeds(text: string, bytesMax: number): boolean {
  return text.length > bytesMax || utf8ToBytes(text).length > bytesMax;
}

/** The first four bytes of SHA-256(name ‖ newline ‖ type ‖ public key), in hex. */
function keyId(name: string, type: number, publicKey: Uint8Array): string {
  return bytesToHex(sha256(concatBytes(utf8ToBytes(`${name}\n`), Uint8Array.of(type), publicKey)).subarray(0, 4));
}

function isName(name: string): boolean {
  return /^[^\p{White_Space}+]+$/u.test(name) && !hasControl(name);
}

/** True if the text has a character below the space, other than a newline. */
function hasControl(text: string): boolean {
  return /[^\n -\uffff]/.test(text);
}
