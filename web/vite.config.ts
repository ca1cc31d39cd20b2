import { defineConfig } from "vite";

export default defineConfig({
  base: "./",
  css: {
    // The content security policy allows no web font, and Temml's style sheet declares an optional one.
    postcss: { plugins: [{ postcssPlugin: "no-fonts", AtRule: { "font-face": (rule) => void rule.remove() } }] },
  },
  build: {
    // The content security policy allows images only as data: URLs.
    assetsInlineLimit: () => true,
    license: { fileName: "licenses.txt" },
    modulePreload: { polyfill: false },
    reportCompressedSize: false,
  },
});
