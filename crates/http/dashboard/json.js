// Handles JSON as text, because `JSON.parse` rounds integers above 2^53.

const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{}:,]|[^\s[\]{}:,"]+/g;

/**
 * Replaces each message's `body` and `arguments` with a string of its JSON. The other fields are safe to parse.
 * @param {string} json
 * @param {number} depth The nesting depth of a message's fields; 0 if there are no messages.
 */
export function exact(json, depth) {
  if (depth === 0) return json;
  const tokens = new RegExp(TOKENS);
  let written = '';
  let copied = 0;
  let open = 0;
  let before = '';
  for (let found; (found = tokens.exec(json)); before = found[0]) {
    open += opens(found[0]);
    if (found[0] !== ':' || (before !== '"body"' && before !== '"arguments"') || open !== depth) continue;
    const begin = tokens.lastIndex;
    for (let inside = 0, part; (part = tokens.exec(json));) {
      inside += opens(part[0]);
      if (inside === 0) break;
    }
    written += json.slice(copied, begin) + JSON.stringify(json.slice(begin, tokens.lastIndex).trim());
    copied = tokens.lastIndex;
  }
  return written + json.slice(copied);
}

/** @param {string} token */
const opens = (token) => (token === '{' || token === '[' ? 1 : token === '}' || token === ']' ? -1 : 0);

/**
 * A value's source text. Objects and arrays also have `members`.
 * @typedef {{text: string, members?: {name?: string, value: Value}[]}} Value
 */

/**
 * Parses JSON, which must be valid.
 * @param {string} json
 * @returns {Value}
 */
export function read(json) {
  const tokens = json.match(TOKENS) ?? [];
  let next = 0;
  /** @returns {Value} */
  const value = () => {
    const text = tokens[next++];
    if (text !== '{' && text !== '[') return { text };
    const members = [];
    while (tokens[next] !== '}' && tokens[next] !== ']') {
      let name;
      if (text === '{') {
        name = JSON.parse(tokens[next]);
        next += 2;
      }
      members.push({ name, value: value() });
      if (tokens[next] === ',') next++;
    }
    next++;
    return { text, members };
  };
  return value();
}

/** Characters that are invisible, or that reorder the text around them. */
const INVISIBLE = /[\p{Cc}\p{Bidi_Control}\u200b\u2028\u2029\ufeff]/gu;

/**
 * Decodes the escapes that only make JSON hard to read, such as `\u00fc` and `\/`. The result has the same value.
 * @param {string} json
 */
export function readable(json) {
  return json.replace(/(?:\\u[\da-fA-F]{4})+|\\./g, (escapes) =>
    JSON.stringify(JSON.parse(`"${escapes}"`))
      .slice(1, -1)
      .replace(INVISIBLE, (char) => `\\u${char.charCodeAt(0).toString(16).padStart(4, '0')}`),
  );
}

/** @param {string} text */
export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}
