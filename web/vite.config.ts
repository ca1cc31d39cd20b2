import { defineConfig } from "vite";

export default defineConfig({
  base: "./",
  build: {
    // The content security policy allows images only as data: URLs.
    assetsInlineLimit: () => true,
    license: { fileName: "licenses.txt" },
    modulePreload: { polyfill: false },
    reportCompressedSize: false,
  },
});
