// Builds the console into dist/. `npm run dev` serves the sources instead, in front of the node at NETHICAL_ENDPOINT.
import { defineConfig } from "vite";

const node = { target: process.env.NETHICAL_ENDPOINT ?? "http://127.0.0.1:8001", ws: true };

export default defineConfig({
  oxc: { jsx: { runtime: "automatic" } },
  // The content security policy allows no data: URLs.
  build: {
    assetsInlineLimit: 0,
    modulePreload: { polyfill: false },
    reportCompressedSize: false,
    // Libraries mark modules for React's server components, which the console has none of.
    rolldownOptions: { onwarn: (warning, warn) => warning.code === "MODULE_LEVEL_DIRECTIVE" || warn(warning) },
  },
  server: { proxy: { "/v1": node, "/docs": node } },
});
