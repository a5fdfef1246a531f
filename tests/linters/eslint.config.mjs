import js from "@eslint/js";
import globals from "globals";

const pages = ["platform/console/page/**"];
// A script without a suffix is JavaScript if tests/lint names it.
const scripts = ["**/*.{js,mjs,cjs}", "**/!(*.*)"];

export default [
  { ...js.configs.recommended, files: scripts },
  { files: pages, languageOptions: { globals: globals.browser } },
  { files: scripts, ignores: pages, languageOptions: { globals: globals.node } },
];
