// Builds the console into dist/. `npm run dev` starts a development server instead, which proxies API requests to the
// node at NETHICAL_ENDPOINT.
import { defineConfig } from "vite";

const node = { target: process.env.NETHICAL_ENDPOINT ?? "http://127.0.0.1:8001", ws: true };

export default defineConfig({
  oxc: { jsx: { runtime: "automatic" } },
  // Assets are never inlined, because the Content-Security-Policy forbids data: URLs.
  build: {
    assetsInlineLimit: 0,
    modulePreload: { polyfill: false },
    reportCompressedSize: false,
    // Ignore warnings about directives such as "use client". The console does not use React Server Components.
    rolldownOptions: { onwarn: (warning, warn) => warning.code === "MODULE_LEVEL_DIRECTIVE" || warn(warning) },
  },
  server: { proxy: { "/v1": node, "/docs": node } },
});
