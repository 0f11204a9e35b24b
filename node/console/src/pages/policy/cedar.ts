// Syntax highlighting for Cedar. This file only tokenizes the text; the node parses and validates it.
import { HighlightStyle, StreamLanguage, syntaxHighlighting } from "@codemirror/language";
import { tags } from "@lezer/highlight";

const KEYWORD = /^(permit|forbid|when|unless|if|then|else|in|is|has|like)$/;

const language = StreamLanguage.define({
  name: "cedar",
  languageData: { commentTokens: { line: "//" } },
  token(stream) {
    if (stream.match(/^\/\/.*/)) return "comment";
    if (stream.match(/^"(?:[^"\\]|\\.)*"?/)) return "string";
    if (stream.match(/^@\w+/)) return "meta";
    if (stream.match(/^(\d+|true|false)\b/)) return "atom";
    if (stream.match(/^\w+(?=::)/)) return "typeName";
    if (stream.match(/^\.?\w+/)) return KEYWORD.test(stream.current()) ? "keyword" : null;
    stream.next();
    return null;
  },
});

const colours = HighlightStyle.define([
  { tag: tags.comment, color: "var(--muted)", fontStyle: "italic" },
  { tag: tags.string, color: "var(--good)" },
  { tag: [tags.meta, tags.atom], color: "var(--warn)" },
  { tag: tags.typeName, color: "var(--note)" },
  { tag: tags.keyword, color: "var(--accent)", fontWeight: "700" },
]);

export const cedar = [language, syntaxHighlighting(colours)];
