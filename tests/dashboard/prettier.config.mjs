export default {
  printWidth: 120,
  singleQuote: true,
  // Unlike a browser, htm drops white space that contains a line break, so rewrapping a template would join words.
  embeddedLanguageFormatting: 'off',
};
