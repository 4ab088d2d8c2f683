// ESLint's recommended rules. `.ci/lint` installs the two packages and sets NODE_PATH.
const js = require("@eslint/js");
const globals = require("globals");

// The web page of the metrics server runs in a browser; all other scripts run in Node.js.
const page = "host/metrics/src/**/*.js";

module.exports = [
  js.configs.recommended,
  { files: [page], languageOptions: { globals: globals.browser } },
  { ignores: [page], languageOptions: { globals: globals.node } },
];
