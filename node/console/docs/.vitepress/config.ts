// Configures VitePress, which builds the documentation into dist/docs. Every node serves the result at /docs.
import { createHash } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join, posix } from "node:path";
import { slug } from "github-slugger";
import { defineConfig, type MarkdownRenderer } from "vitepress";
import { readSidebar, resolveLink, STAGING, stage } from "../pages.ts";

const files = stage();

export default defineConfig({
  title: "Nethical",
  description: "Authorization and audit for the actions of AI agents",
  base: "/docs/",
  srcDir: STAGING,
  outDir: "../dist/docs",
  head: [["link", { rel: "icon", href: "/docs/icon.svg" }]],
  // Keeps the sidebar in one shared file instead of in every page.
  metaChunk: true,
  router: { prefetchLinks: false },
  // Links to a cluster on localhost are examples, so the dead link check skips them.
  ignoreDeadLinks: "localhostLinks",
  markdown: {
    // Pages must render as they do on GitHub: headings get the same anchors, and `<x>` and `{x}` are plain text.
    anchor: { slugify: (heading) => slug(heading) },
    html: false,
    attrs: { disable: true },
    theme: { light: "github-light-high-contrast", dark: "github-dark-high-contrast" },
    // The highlighter has no grammar for these languages.
    languageAlias: { cedar: "js", caddyfile: "nginx" },
    config: (markdown) => markdown.use(repositoryLinks).use(literalBraces),
  },
  themeConfig: {
    logo: { src: "/icon.svg", alt: "" },
    sidebar: readSidebar(files),
    search: { provider: "local" },
  },
  transformHtml: (html, _, { siteConfig }) => moveInlineScripts(html, siteConfig.outDir, siteConfig.site.base),
  // Raise the chunk size limit for the search index, which is large but is loaded only when the user searches.
  vite: { build: { chunkSizeWarningLimit: 2_000 } },
});

/** Rewrites links between repository files to site URLs. A link to a file outside the site becomes plain text. */
function repositoryLinks(markdown: MarkdownRenderer) {
  markdown.core.ruler.push("repository-links", ({ tokens, env }) => {
    const source = [...files].find(([, page]) => page === env.relativePath)?.[0];
    if (!source) return;

    const inline = tokens.flatMap((token) => token.children ?? []);
    for (const [index, token] of inline.entries()) {
      const attribute = token.type === "image" ? "src" : "href";
      const link = token.attrGet(attribute);
      if (!link || /^(\w+:|#)/.test(link)) continue;

      const url = resolveLink(link, source, files);
      if (url) {
        token.attrSet(attribute, url);
        continue;
      }

      const end = inline.slice(index).find(({ type }) => type === "link_close");
      if (token.type === "image" || !end) throw new Error(`${source}: the image ${link} is not in docs/`);
      const path = posix.join(posix.dirname(source), link).replace(/#.*/, "");
      const label = inline[index + 1]?.content ?? "";
      token.type = end.type = "text";
      end.content = path.endsWith(label) ? "" : ` (${path})`;
    }
  });
}

/** Keeps Vue from evaluating `{{ x }}` in a page. */
function literalBraces(markdown: MarkdownRenderer) {
  const render = markdown.renderer.render.bind(markdown.renderer);
  markdown.renderer.render = (...args) => render(...args).replaceAll("{{", "&#123;&#123;");
}

/** Moves the theme's inline scripts into files, because the Content-Security-Policy allows no inline script. */
function moveInlineScripts(html: string, outDir: string, base: string): string {
  return html.replace(/<script( id="[^"]*")?>(.*?)<\/script>/gs, (_, id = "", code) => {
    const file = `assets/inline.${createHash("sha256").update(code).digest("hex").slice(0, 8)}.js`;
    writeFileSync(join(outDir, file), code);
    return `<script${id} src="${base}${file}"></script>`;
  });
}
