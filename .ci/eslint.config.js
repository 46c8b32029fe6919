// TypeScript checks for undefined names instead, because it knows the globals, and the scope that the dashboard's scripts share.
const { configs } = require("@eslint/js");

const rules = { "no-undef": "off", "no-unused-vars": ["error", { vars: "local" }] };
module.exports = [configs.recommended, { rules }, { files: ["**/*.js"], languageOptions: { sourceType: "script" } }];
