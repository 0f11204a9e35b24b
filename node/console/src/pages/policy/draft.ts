// Stores the draft policy for the lifetime of the browser tab, and validates it through the node's API.
import { useEffect, useState } from "react";
import { api, ok, useRead } from "../../api/client";
import { useCaller, useTenant } from "../../lib/caller";
import type { Active } from "./reads";

/** Debounce delay between the last keystroke and validation, in milliseconds. */
const PAUSE_MS = 400;

interface Saved {
  text: string;
  /** Digest of the policy version that was active when the user started the draft. */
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

/** Saves or removes the draft. Returns `false` if it could not be saved because storage is full or disabled. */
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

/**
 * Manages the draft. Until the user edits it, its text follows the active policy version. The calling component must
 * use the tenant as its React `key`, so that the state is reset when the tenant changes.
 */
export function useDraft(active: Active) {
  const key = JSON.stringify(["policy-draft", useCaller().credential, useTenant() ?? ""]);
  const [[saved, setSaved], [isKept, setKept]] = [useState(() => load(key)), useState(true)];
  const activeText = active?.text ?? "";
  if (saved?.text === activeText) setSaved(undefined);
  useEffect(() => setKept(save(key, saved)), [key, saved, setKept]);
  return {
    text: saved?.text ?? activeText,
    isChanged: !!saved,
    /** True if another policy version was activated after the user started the draft. */
    isOvertaken: !!saved && saved.base !== active?.digest,
    isKept,
    set: (text: string) => setSaved((last) => ({ text, base: last ? last.base : active?.digest })),
    discard: () => setSaved(undefined),
  };
}

export type Check = ReturnType<typeof useCheck>;

/** Validates the draft whenever the user pauses typing. The previous result is kept until the next one arrives. */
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
    /** True if `result` is for the text that is currently in the editor. */
    isCurrent: !!result && text === typed && !check.isPlaceholderData,
    /** False if the draft is empty or its last validation found errors. */
    isUsable: !isEmpty && !result?.problems.length,
  };
}
