// `./dev check` copies this file beside the installed packages, because Node.js resolves the imports from its folder.
import js from "@eslint/js";
import globals from "globals";

export default [js.configs.recommended, { languageOptions: { globals: globals.browser } }];
