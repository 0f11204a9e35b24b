// Parses and verifies Ed25519 signed notes and verifier keys (c2sp.org/signed-note v1.0.0), like the Rust
// implementation in cluster/audit/format/src/note.rs. It avoids `crypto.subtle`, which is unavailable over plain HTTP.
import { ed25519 } from "@noble/curves/ed25519.js";
import { sha256 } from "@noble/hashes/sha2.js";
import { bytesToHex, concatBytes, utf8ToBytes } from "@noble/hashes/utils.js";
import { base64 } from "@scure/base";

const NOTE_BYTES_MAX = 256 * 1024;
const SIGNATURES_MAX = 64;
/** Values of the byte that identifies a key's type. */
const LOG = 1;
const COSIGNER = 4;

/** A named 32-byte Ed25519 public key. Only log keys are used for verification; cosigner keys are ignored. */
export type VerifierKey = { name: string; kind: "log" | "cosigner"; publicKey: Uint8Array };

/** One signature line. `keyId` has 8 hex digits. */
type Signature = { name: string; keyId: string; bytes: Uint8Array };

/** A parsed note. `text` ends with a newline, and must not be trusted until `verifyNote` has succeeded. */
export type Note = { text: string; signatures: Signature[] };

/**
 * Parses whitespace-separated keys of the form `name+id+key`, as printed by `nethical audit key vkey`.
 *
 * Throws if a key is malformed, or if none of the keys is a log key.
 */
export function parseKeys(text: string): VerifierKey[] {
  const keys = (text.match(/\P{White_Space}+/gu) ?? []).map(parseKey);
  if (!keys.some((key) => key.kind === "log")) {
    throw new Error('No audit log key was entered. Use the output of "nethical audit key vkey --cluster".');
  }
  return keys;
}

function parseKey(text: string): VerifierKey {
  const [, name = "", id = "", encoded = ""] = /^([^+]+)\+([0-9a-fA-F]{8})\+(.+)$/.exec(text) ?? [];
  const bytes = decodeBase64(encoded);
  const type = bytes?.[0];
  if (!isName(name) || bytes?.length !== 33 || (type !== LOG && type !== COSIGNER)) {
    throw new Error('Invalid verifier key. Use the output of "nethical audit key vkey --cluster".');
  }
  const publicKey = bytes.subarray(1);
  if (keyId(name, type, publicKey) !== id.toLowerCase()) {
    throw new Error("The verifier key was modified or copied incorrectly: its ID does not match its name and key.");
  }
  return { name, kind: type === LOG ? "log" : "cosigner", publicKey };
}

/** Parses a note: its text, a blank line, and 1 to 64 signature lines. Returns `undefined` if it is malformed. */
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
 * Verifies that one of the log keys in `keys` signed the note with the signer name `name`. The names in `keys` are
 * ignored, because a cluster uses one public key for all of its logs and reports. Signatures by other keys are skipped.
 *
 * Throws if none of the keys signed the note, or if a signature by one of them is invalid. `what` describes the note in
 * the error message.
 */
export function verifyNote(note: Note, name: string, keys: VerifierKey[], what: string): void {
  const publicKeys = keys.filter((key) => key.kind === "log").map((key) => key.publicKey);
  const message = utf8ToBytes(note.text);
  let isSigned = false;
  for (const signature of note.signatures.filter((one) => one.name === name)) {
    const publicKey = publicKeys.find((key) => keyId(name, LOG, key) === signature.keyId);
    if (!publicKey) continue;
    // Disable ZIP 215 validation, so that points must use the canonical encoding from RFC 8032.
    if (signature.bytes.length !== 64 || !ed25519.verify(signature.bytes, message, publicKey, { zip215: false })) {
      throw new Error(`${what} was changed after it was signed.`);
    }
    isSigned = true;
  }
  if (!isSigned) throw new Error(`${what} was not signed by any of the keys that you entered.`);
}

/** Decodes padded base64 (RFC 4648, section 4). Returns `undefined` unless the input is canonically encoded. */
export function decodeBase64(text: string): Uint8Array | undefined {
  try {
    const bytes = base64.decode(text);
    return base64.encode(bytes) === text ? bytes : undefined;
  } catch {
    return undefined;
  }
}

/** Returns `true` if the UTF-8 encoding of `text` is longer than `bytesMax` bytes. */
export function exceeds(text: string, bytesMax: number): boolean {
  return text.length > bytesMax || utf8ToBytes(text).length > bytesMax;
}

/** Returns the key id: the first four bytes of SHA-256(name ‖ newline ‖ type ‖ public key), in hex. */
function keyId(name: string, type: number, publicKey: Uint8Array): string {
  return bytesToHex(sha256(concatBytes(utf8ToBytes(`${name}\n`), Uint8Array.of(type), publicKey)).subarray(0, 4));
}

function isName(name: string): boolean {
  return /^[^\p{White_Space}+]+$/u.test(name) && !hasControl(name);
}

/** Returns `true` if `text` contains a control character below U+0020 other than a newline. */
function hasControl(text: string): boolean {
  return /[^\n -\uffff]/.test(text);
}
