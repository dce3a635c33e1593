const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  { ignores: ["target/", "crates/", "console/vendor/"] },
  js.configs.recommended,
  { ignores: ["console/**"], languageOptions: { globals: globals.node } },
  { files: ["console/**"], languageOptions: { globals: globals.browser } },
];
