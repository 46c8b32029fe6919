// The dashboard's scripts share one scope, so TypeScript checks for undefined names instead.
const { configs } = require("@eslint/js");

const rules = { "no-undef": "off", "no-unused-vars": ["error", { vars: "local" }] };
module.exports = [configs.recommended, { languageOptions: { sourceType: "script" }, rules }];
