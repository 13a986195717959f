// Tells from the source of a migration's function whether it ignores the results of its writes.
//
// A promise cannot tell whether its value is used, and a number cannot tell whether it is compared. So only a few
// forms are known to be safe; for any other source the answer is no, and the writes get their true results.
"use strict";

const TOKEN = /\s+|\/\/.*|\/\*[^]*?\*\/|"(?:\\[^]|[^"\\])*"|'(?:\\[^]|[^'\\])*'|`(?:\\[^]|[^`\\])*`|[\w$]+|=>|[^]/g;
const OPENING = new Map([[")", "("], ["]", "["], ["}", "{"]]);
/** Words by which a result can reach code, or a write can be made, in a way that is not followed here. */
const OPAQUE = ["/", "then", "finally", "on", "asCallback", "transaction", "arguments", "eval", "yield", "stream"];
/** Methods that only build a query that reads. */
const READING = /^(select|from|table|first|pluck|distinct|count\w*|min|max|sum|avg|limit|offset|\w*[wW]here\w*|\w*[jJ]oin|orderBy|groupBy|having|columnInfo)$/;

/**
 * @typedef {object} Token
 * @property {string} text
 * @property {boolean} startsLine
 * @property {number[]} within The opening brackets around it, outermost first.
 * @property {number} end For an opening bracket, the index of the closing one.
 */

/**
 * @param {string} source
 * @returns {Token[] | undefined} Nothing if the brackets do not match.
 */
function tokenize(source) {
  /** @type {Token[]} */
  const tokens = [];
  /** @type {number[]} */
  const open = [];
  let startsLine = false;
  for (const [text] of source.matchAll(TOKEN)) {
    if (/^(\s|\/[/*])/.test(text)) {
      startsLine ||= text.includes("\n");
      continue;
    }
    if (OPENING.has(text)) {
      const opening = tokens[open.pop() ?? -1];
      if (opening?.text !== OPENING.get(text)) return undefined;
      opening.end = tokens.length;
    }
    tokens.push({ text, startsLine, within: [...open], end: tokens.length });
    if ("([{".includes(text)) open.push(tokens.length - 1);
    startsLine = false;
  }
  return open.length === 0 ? tokens : undefined;
}

/**
 * The chain of calls that begins with the name at `start`: its methods, and the index after it.
 * @param {Token[]} tokens
 * @param {number} start
 */
function chainAt(tokens, start) {
  const methods = [];
  let end = start + 1;
  while (["(", "."].includes(tokens[end]?.text)) {
    if (tokens[end].text === ".") methods.push(tokens[end + 1]?.text);
    end = tokens[end].text === "." ? end + 2 : tokens[end].end + 1;
  }
  return { methods, end };
}

/**
 * Whether the chain from `start` to `end` is a whole statement, or the value of the function whose body begins at `body`.
 * @param {Token[]} tokens
 * @param {{ start: number, end: number, body: number }} place
 */
function isDiscarded(tokens, { start, end, body }) {
  const [before, keyword, next] = [tokens[start - 2], tokens[start - 1], tokens[end]];
  const isLast = !next || ";}".includes(next.text) || (next.startsLine && /^(?!in$|instanceof$)[\w$]+$/.test(next.text));
  const { within } = tokens[start];
  const isReturned = (keyword.text === "await" ? before : keyword).text === "return" && within.length === 1 && within[0] === body;
  const isInBlock = tokens[within[within.length - 1]]?.text === "{";
  const isStatement = keyword.text === "await" && isInBlock && [";", "{", "}", ")", "else"].includes(before.text);
  return isLast && (start === body || isReturned || isStatement);
}

/**
 * @param {Function} migration A function whose first parameter is Knex.
 * @returns {boolean}
 */
function ignoresResults(migration) {
  const tokens = tokenize(Function.prototype.toString.call(migration)) ?? [];
  const first = tokens.findIndex(({ text }) => text === "(" || text === "=>");
  if (first < 0 || tokens.some(({ text }) => OPAQUE.includes(text))) return false;
  const isBare = tokens[first].text === "=>";
  const name = tokens[isBare ? first - 1 : first + 1].text;
  let body = isBare ? first : tokens[first].end + 1;
  if (tokens[body]?.text === "=>") body += 1;
  if (!/^[\w$]+$/.test(name)) return false;
  for (let start = body; start < tokens.length; start += 1) {
    const { text } = tokens[start];
    if (text.startsWith("`") && text.includes("${") && text.includes(name)) return false;
    if (text !== name || (tokens[start - 1].text === "." && tokens[start - 2].text !== ".")) continue;
    const { methods, end } = chainAt(tokens, start);
    const inside = tokens.slice(start, end).map((token) => token.text);
    const isSettled = isDiscarded(tokens, { start, end, body });
    const isRead = tokens[start - 1].text === "await" && inside.includes("(") && methods.every((one) => READING.test(one));
    const isDefinition = methods[0] === "schema" && !methods.includes("raw");
    if ((isSettled || isRead || isDefinition) && !inside.includes("await") && methods[0] !== "client") {
      // Within the arguments, `knex.raw(..)` is a part of the statement.
      start = end - 1;
    } else if (methods[0] !== "fn" && !(methods[0] === "client" && /^(config|dialect|driverName)$/.test(methods[1]))) {
      return false;
    }
  }
  return true;
}

/**
 * Whether the function may catch the error of a statement.
 * @param {Function} migration
 */
function mayCatch(migration) {
  return /\b(catch|allSettled)\b/.test(Function.prototype.toString.call(migration));
}

module.exports = { ignoresResults, mayCatch };
