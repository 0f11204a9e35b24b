// Verifies offline that a record is in an audit log: a proof (c2sp.org/tlog-proof@v1) leads from the record's leaf to a
// signed checkpoint (c2sp.org/tlog-checkpoint v1.0.0). `nethical audit verify --proof` does the same.
import { equalBytes } from "@noble/curves/utils.js";
import { sha256 } from "@noble/hashes/sha2.js";
import { bytesToHex, concatBytes } from "@noble/hashes/utils.js";
import { base64 } from "@scure/base";
import { decodeBase64, exceeds, parseNote, type VerifierKey, verifyNote } from "./note.ts";

const FORMAT = "c2sp.org/tlog-proof@v1";
const PROOF_BYTES_MAX = 512 * 1024;
const HASHES_MAX = 63;
/** The cluster log belongs to the control group. */
const CONTROL_GROUP = 1;

// The frozen layout of leaves, from cluster/audit/format/src/leaf/codec.rs. Integers are little endian.
const LEAF_VERSION = 1;
const LEAF_HEAD_BYTES = 66;
const OFFSETS = { version: 0, kind: 1, partition: 2, era: 6, index: 10, timeNs: 18, verdict: 231 };
/** In the order of their bytes, from 1. */
const KINDS = [
  "decision",
  "control",
  "hold-placed",
  "hold-lifted",
  "era-opened",
  "reservation-ended",
  "approval-decided",
  "denials-repeated",
  "subjects-erased",
  "notice",
];
/** In the order of their bytes, from 0. */
const VERDICTS = ["allow", "restrict", "escalate", "block", "terminate"];

/** What a proof shows. The signature covers all of it. */
export type ProvenRecord = {
  /** `partition.era.index`. The cluster log counts as partition 1. */
  id: string;
  /** The name of the log. */
  origin: string;
  /** The number of leaves that the checkpoint covers. */
  treeSize: bigint;
  /** SHA-256(0x00 ‖ leaf), in hex. */
  leafHash: string;
  /** The kind of the leaf, such as "decision". A leaf of the cluster log is a "checkpoint". */
  kind: string;
  /** Log time in RFC 3339. Empty for a checkpoint, which has no time. */
  at: string;
  /** Only decisions have one. */
  verdict?: string;
};

type Proof = { leaf?: Uint8Array; index: bigint; hashes: Uint8Array[]; checkpoint: string };
type Checkpoint = { origin: string; size: bigint; root: Uint8Array };

/**
 * Verifies a proof that has its leaf in the `extra` line, as `nethical audit prove --out` writes it.
 *
 * Throws if it is malformed, if none of `keys` signed its checkpoint, if the leaf is not in the checkpoint's tree, or
 * if the leaf names another position than the one that is proven.
 */
export function verifyProof(text: string, keys: VerifierKey[]): ProvenRecord {
  if (exceeds(text, PROOF_BYTES_MAX)) throw new Error("This file is too large to be a proof.");
  const { leaf, index, hashes, checkpoint } = parseProof(text);
  if (!leaf)
    throw new Error('The proof does not contain its record: save it again with "nethical audit prove --out".');
  const { origin, size, root } = openCheckpoint(checkpoint, keys);
  const leafHash = sha256(concatBytes(Uint8Array.of(0), leaf));
  if (!isIncluded(leafHash, index, size, hashes, root)) {
    throw new Error("The record or its proof was changed: the record is not in the signed log at this position.");
  }
  return { ...describe(leaf, index, origin), origin, treeSize: size, leafHash: bytesToHex(leafHash) };
}

/**
 * Returns the file that `nethical audit prove --out` writes, from the fields `receipt` and `leaf` of
 * `GET /v1/audit/receipts/{id}`. It verifies nothing. Throws if either is malformed.
 */
export function withLeaf(receipt: string, leafBase64: string): string {
  const { index, hashes, checkpoint } = parseProof(receipt);
  if (!decodeBase64(leafBase64)) throw new Error("The record in the receipt is damaged.");
  const path = hashes.map((hash) => base64.encode(hash));
  return [FORMAT, `extra ${leafBase64}`, `index ${index}`, ...path, "", checkpoint].join("\n");
}

function parseProof(text: string): Proof {
  if (!text.startsWith(`${FORMAT}\n`)) throw new Error(`This is not a proof: its first line is not "${FORMAT}".`);
  const damaged = (why: string) => new Error(`The proof is damaged: ${why}.`);
  const blank = text.indexOf("\n\n");
  if (blank < 0) throw damaged("its signed checkpoint is missing");
  const lines = text.slice(0, blank).split("\n").slice(1);
  const take = (prefix: string) => (lines[0]?.startsWith(prefix) ? lines.shift()?.slice(prefix.length) : undefined);
  const extra = take("extra ");
  const leaf = extra === undefined ? undefined : decodeBase64(extra);
  if (extra !== undefined && !leaf) throw damaged("its record cannot be read");
  const index = parseDecimal(take("index "));
  if (index === undefined) throw damaged("it does not give the position of its record");
  if (lines.length > HASHES_MAX) throw damaged("it has too many hashes");
  const hashes = lines.map(parseHash);
  if (!hashes.every((hash) => hash !== undefined)) throw damaged("one of its hashes cannot be read");
  return { leaf, index, hashes, checkpoint: text.slice(blank + 2) };
}

/** Verifies a note of exactly three lines: origin, size and root. Extension lines are refused. */
function openCheckpoint(text: string, keys: VerifierKey[]): Checkpoint {
  const note = parseNote(text);
  const lines = note?.text.slice(0, -1).split("\n") ?? [];
  const [origin, size, root] = [lines[0], parseDecimal(lines[1]), parseHash(lines[2])];
  if (!note || lines.length !== 3 || !origin || size === undefined || !root) {
    throw new Error("The proof is damaged: its signed checkpoint cannot be read, or something follows it.");
  }
  verifyNote(note, origin, keys, "The proof's checkpoint");
  return { origin, size, root };
}

/** Verifies an inclusion proof (RFC 9162, 2.1.3.2). `node` and `last` are the RFC's `fn` and `sn`. */
function isIncluded(leafHash: Uint8Array, index: bigint, size: bigint, path: Uint8Array[], root: Uint8Array): boolean {
  if (index >= size) return false;
  let [node, last, hash] = [index, size - 1n, leafHash];
  for (const sibling of path) {
    if (last === 0n) return false;
    // At the right edge, skip the levels on which the node has no sibling.
    while (node === last && node % 2n === 0n) [node, last] = [node >> 1n, last >> 1n];
    const children = node % 2n === 1n ? [sibling, hash] : [hash, sibling];
    hash = sha256(concatBytes(Uint8Array.of(1), ...children));
    [node, last] = [node >> 1n, last >> 1n];
  }
  return last === 0n && equalBytes(hash, root);
}

/** Reads a leaf that is proven to be at `index` of the log `origin`. */
function describe(leaf: Uint8Array, index: bigint, origin: string) {
  const clusterEra = /\/cluster\/(\d+)$/.exec(origin)?.[1];
  if (clusterEra) return { id: `${CONTROL_GROUP}.${clusterEra}.${index}`, kind: "checkpoint", at: "" };
  const kind = KINDS[(leaf[OFFSETS.kind] ?? 0) - 1];
  if (leaf.length < LEAF_HEAD_BYTES || leaf[OFFSETS.version] !== LEAF_VERSION || !kind) {
    throw new Error("The record is in the signed log, but this release of Nethical cannot read it.");
  }
  const view = new DataView(leaf.buffer, leaf.byteOffset, leaf.length);
  const [partition, era] = [view.getUint32(OFFSETS.partition, true), view.getUint32(OFFSETS.era, true)];
  // After a restore, a checkpoint of the new era covers the leaves that were kept.
  const signedEra = Number(new RegExp(`/p/${partition}/(\\d+)$`).exec(origin)?.[1] ?? 0);
  if (view.getBigUint64(OFFSETS.index, true) !== index || signedEra < era) {
    throw new Error("The record names another log or position than its proof does.");
  }
  const at = new Date(Number(view.getBigUint64(OFFSETS.timeNs, true) / 1_000_000n)).toISOString();
  const verdict = kind === "decision" ? VERDICTS[leaf[OFFSETS.verdict] ?? -1] : undefined;
  return { id: `${partition}.${era}.${index}`, kind, at, ...(verdict && { verdict }) };
}

/** Parses an unsigned number of 64 bits without leading zeros. */
function parseDecimal(text = ""): bigint | undefined {
  return /^(0|[1-9]\d{0,19})$/.test(text) && BigInt(text) < 2n ** 64n ? BigInt(text) : undefined;
}

function parseHash(text = ""): Uint8Array | undefined {
  const hash = decodeBase64(text);
  return hash?.length === 32 ? hash : undefined;
}
