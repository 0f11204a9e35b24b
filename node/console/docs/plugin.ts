// Renders the repository's Markdown to the static pages that every node serves at /docs. The pages have no scripts and
// no inline styles, and their links start at the root, because the index is served as both /docs and /docs/.
import { readdirSync, readFileSync } from "node:fs";
import { join, posix, sep } from "node:path";
import { fileURLToPath } from "node:url";
import { Marked, type MarkedExtension, Renderer, type Token } from "marked";
import { getHeadingList, gfmHeadingId } from "marked-gfm-heading-id";
import type { Plugin } from "vite";

const REPOSITORY = fileURLToPath(new URL("../../..", import.meta.url));
const INDEX = "docs/README.md";
/** Files whose URL does not follow from their path. The node itself serves /openapi.json. */
const SPECIAL_URLS = {
  [INDEX]: "/docs/index.html",
  "README.md": "/docs/overview.html",
  "ARCHITECTURE.md": "/docs/architecture.html",
  "SECURITY.md": "/docs/security.html",
  "CHANGELOG.md": "/docs/changelog.html",
  "docs/reference/openapi.json": "/openapi.json",
};

/** The URL of each file that is served, by its path from the root of the repository. */
type Urls = Map<string, string>;
/** A link. `label` is HTML. */
type Link = { url: string; label: string };
/** A part of the navigation: a heading of the index, and the pages below it. `title` is HTML. */
type Group = { title: string; links: Link[] };

/**
 * Returns a Vite plugin that adds docs/ to the build: a page for each Markdown file in the repository's docs/ and for
 * four at its root, the SVG and PNG images, and one style sheet. The build fails if a file cannot be read.
 */
export function docs(): Plugin {
  return {
    name: "nethical-docs",
    apply: "build",
    generateBundle() {
      const emit = (url: string, source: string | Uint8Array) =>
        this.emitFile({ type: "asset", fileName: url.slice(1), source });
      const urls = findUrls();
      const groups = readGroups(urls);
      for (const [path, url] of urls) {
        if (path.endsWith(".md")) emit(url, renderPage(path, urls, groups));
        else if (url.startsWith("/docs/")) emit(url, read(path));
      }
      emit("/docs/docs.css", read("node/console/docs/docs.css"));
    },
  };
}

function read(path: string): Buffer {
  return readFileSync(join(REPOSITORY, path));
}

function findUrls(): Urls {
  const names = readdirSync(join(REPOSITORY, "docs"), { recursive: true, encoding: "utf8" });
  const paths = names.filter((name) => /\.(md|svg|png)$/.test(name)).map((name) => `docs/${name.replaceAll(sep, "/")}`);
  const urls = paths.map((path) => [path, `/${path.replace(/\.md$/, ".html")}`] as const);
  return new Map([...urls, ...Object.entries(SPECIAL_URLS)]);
}

/** Resolves a link in the file `from`. Returns the target's path, and its URL if it is served. */
function resolve(href: string, from: string, urls: Urls): { path: string; url?: string } {
  if (/^(https?:|mailto:|#)/.test(href)) return { path: href, url: href };
  const [file = "", anchor] = href.split("#");
  const path = posix.join(posix.dirname(from), file);
  // A directory of pages has no page of its own, but the index lists its content.
  const url = urls.get(/^docs\/(.*\/)?$/.test(path) ? INDEX : path);
  return { path, url: url && (anchor ? `${url}#${anchor}` : url) };
}

/** Reads the navigation from the index: its second-level headings, and the link with which each list item starts. */
function readGroups(urls: Urls): Group[] {
  const groups: Group[] = [];
  const marked = new Marked();
  marked.walkTokens(marked.lexer(read(INDEX).toString()), (token) => {
    if (token.type === "heading" && token.depth === 2) groups.push({ title: escapeHtml(token.text), links: [] });
    const first: Token | undefined = token.type === "list_item" ? token.tokens?.[0] : undefined;
    const link = first && "tokens" in first ? first.tokens?.[0] : undefined;
    if (link?.type !== "link") return;
    const { url } = resolve(link.href, INDEX, urls);
    if (url) groups.at(-1)?.links.push({ url, label: escapeHtml(link.text) });
  });
  return groups;
}

/** How the Markdown of the file `from` is rendered. Whatever scrolls can take the keyboard's focus. */
function rendering(from: string, urls: Urls): MarkedExtension {
  return {
    // Raw HTML is not recognized, and so is escaped like any text. Only <br> is left to marked's own tokenizer.
    tokenizer: { html: () => undefined, tag: (source) => (/^<br ?\/?>/.test(source) ? false : undefined) },
    renderer: {
      code: ({ text }) => `<pre tabindex="0"><code>${escapeHtml(text)}</code></pre>\n`,
      table(token) {
        const table = Renderer.prototype.table.call(this, token).replaceAll("<th></th>", "<td></td>");
        return `<div class="table" tabindex="0">${table}</div>\n`;
      },
      link({ href, text, tokens }) {
        const { path, url } = resolve(href, from, urls);
        const label = this.parser.parseInline(tokens);
        if (url) return `<a href="${escapeHtml(url)}">${label}</a>`;
        const code = `<code>${escapeHtml(path)}</code>`;
        return path.endsWith(text.replaceAll("`", "")) ? code : `${label} (${code})`;
      },
      image({ href, text }) {
        const [{ url }, alt] = [resolve(href, from, urls), escapeHtml(text)];
        return url ? `<span class="figure" tabindex="0"><img src="${escapeHtml(url)}" alt="${alt}"></span>` : alt;
      },
    },
  };
}

function renderPage(path: string, urls: Urls, groups: Group[]): string {
  const content = new Marked(gfmHeadingId(), rendering(path, urls)).parse(read(path).toString(), { async: false });
  const headings = getHeadingList().map(({ level, id, text }) => ({ level, url: `#${id}`, label: withoutTags(text) }));
  const sections = headings.filter(({ level }) => level === 2);
  const outline = `<nav class="outline" aria-label="On this page"><p>On this page</p>${list(sections)}</nav>`;
  const title = headings[0]?.label ?? escapeHtml(path);
  return `<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>${title === "Nethical" ? title : `${title} · Nethical`}</title>
<link rel="icon" href="/assets/icon.svg">
<link rel="stylesheet" href="/docs/docs.css">
</head>
<body>
<header>
<a class="brand" href="/docs/index.html"><img src="/assets/icon.svg" alt="" width="24" height="24">Nethical</a>
<a class="to-pages" href="#_pages">Pages</a>
<a href="/">Console</a>
</header>
<div class="frame">
<main>
${content}</main>
${sections.length > 1 ? outline : ""}
<nav class="pages" id="_pages" aria-label="Pages">
${navigation(groups, urls.get(path))}
</nav>
</div>
</body>
</html>
`;
}

/** Renders all groups. The one with the current page is open; on the index, the first one is. */
function navigation(groups: Group[], current?: string): string {
  const open = groups.find(({ links }) => links.some(({ url }) => url === current)) ?? groups[0];
  const render = (group: Group) =>
    `<details${group === open ? " open" : ""}><summary>${group.title}</summary>${list(group.links, current)}</details>`;
  return groups.map(render).join("\n");
}

function list(links: Link[], current?: string): string {
  const item = ({ url, label }: Link) =>
    `<li><a href="${escapeHtml(url)}"${url === current ? ' aria-current="page"' : ""}>${label}</a></li>`;
  return `<ul>${links.map(item).join("")}</ul>`;
}

function withoutTags(html: string): string {
  return html.replace(/<[^>]*>/g, "");
}

function escapeHtml(text: string): string {
  return text.replace(/[&<>"]/g, (character) => `&#${character.charCodeAt(0)};`);
}
