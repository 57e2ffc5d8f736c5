import js from '@eslint/js';
import globals from 'globals';

const WRITES = 'Read with `get` of api.js, and write through action.js.';

export default [
  { ignores: ['**/vendor/**'] },
  js.configs.recommended,
  {
    rules: {
      eqeqeq: 'error',
      'no-console': 'error',
      'no-var': 'error',
      'prefer-const': 'error',
      'no-shadow': 'error',
      'no-unused-vars': ['error', { argsIgnorePattern: '^_' }],
    },
  },
  { files: ['crates/**/*.js'], languageOptions: { globals: globals.browser } },
  {
    files: ['crates/**/*.js'],
    ignores: ['crates/http/dashboard/api.js'],
    rules: {
      'no-restricted-globals': [
        'error',
        ...['fetch', 'XMLHttpRequest', 'WebSocket'].map((name) => ({ name, message: WRITES })),
      ],
      'no-restricted-properties': [
        'error',
        ...['fetch', 'sendBeacon'].map((property) => ({ property, message: WRITES })),
      ],
      'no-restricted-syntax': ['error', { selector: 'ImportExpression[source.value=/api\\.js$/]', message: WRITES }],
    },
  },
  {
    files: ['crates/**/*.js'],
    ignores: ['crates/http/dashboard/action.js'],
    rules: {
      'no-restricted-imports': [
        'error',
        { patterns: [{ group: ['**/api.js'], importNames: ['request'], message: WRITES }] },
      ],
    },
  },
  {
    files: ['tests/**/*.js'],
    languageOptions: { sourceType: 'commonjs', globals: { ...globals.node, ...globals.browser } },
    rules: { 'no-console': 'off' },
  },
];
