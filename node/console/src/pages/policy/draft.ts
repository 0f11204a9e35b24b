// The text in the editor, which lasts as long as the browser's tab, and what the node says about it.
import { useEffect, useState } from "react";
import { api, ok, useRead } from "../../api/client";
import { useCaller, useTenant } from "../../lib/caller";
import type { Active } from "./reads";

/** Milliseconds without typing after which a draft is checked. */
const PAUSE_MS = 400;

interface Saved {
  text: string;
  /** Digest of the bundle that was in force when the draft was begun. */
  base: string | undefined;
}

function load(key: string): Saved | undefined {
  try {
    const saved = JSON.parse(sessionStorage.getItem(key) ?? "null");
    return typeof saved?.text === "string" ? saved : undefined;
  } catch {
    return undefined;
  }
}

/** Returns false if the browser's storage is full or switched off. */
function save(key: string, saved: Saved | undefined): boolean {
  try {
    sessionStorage.removeItem(key);
    if (saved) sessionStorage.setItem(key, JSON.stringify(saved));
    return true;
  } catch {
    return !saved;
  }
}

export type Draft = ReturnType<typeof useDraft>;

/** Without changes, the text follows the bundle in force. The component must have the tenant in its `key`. */
export function useDraft(active: Active) {
  const key = JSON.stringify(["policy-draft", useCaller().credential, useTenant() ?? ""]);
  const [[saved, setSaved], [isKept, setKept]] = [useState(() => load(key)), useState(true)];
  const inForce = active?.text ?? "";
  if (saved?.text === inForce) setSaved(undefined);
  useEffect(() => setKept(save(key, saved)), [key, saved, setKept]);
  return {
    text: saved?.text ?? inForce,
    isChanged: !!saved,
    /** True if another bundle has come into force since the draft was begun. */
    isOvertaken: !!saved && saved.base !== active?.digest,
    isKept,
    set: (text: string) => setSaved((last) => ({ text, base: last ? last.base : active?.digest })),
    discard: () => setSaved(undefined),
  };
}

export type Check = ReturnType<typeof useCheck>;

/** Has a text validated whenever the typing pauses. The last answer stays until there is a new one. */
export function useCheck(typed: string) {
  const [tenant, [text, setText]] = [useTenant(), useState(typed)];
  useEffect(() => {
    const timer = setTimeout(() => setText(typed), PAUSE_MS);
    return () => clearTimeout(timer);
  }, [typed, setText]);
  const read = () => ok(api.POST("/v1/policy/check", { params: { query: { tenant } }, body: { text } }));
  const isEmpty = typed.trim() === "";
  const check = useRead(["policy-check", tenant, text], read, {
    every: false,
    keep: true,
    enabled: text.trim() !== "",
  });
  const result = isEmpty ? undefined : check.data;
  return {
    text,
    result,
    error: isEmpty ? null : check.error,
    retry: () => check.refetch(),
    isEmpty,
    /** True if `result` is about the text as it stands. */
    isCurrent: !!result && text === typed && !check.isPlaceholderData,
    /** False if the node is known to refuse the text. */
    isUsable: !isEmpty && !result?.problems.length,
  };
}
