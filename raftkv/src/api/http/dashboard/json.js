// Indents JSON for display. Only white space changes: converting the text to values and back would
// round big integers, reorder numeric names and drop repeated names.

const TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g;
/** Deeper nesting is not indented, because the result would be mostly spaces. */
const DEPTH_MAX = 32;

/**
 * Returns a JSON object or array with one member on each line, or `null` for any other text.
 *
 * @param {string} text
 */
export function indented(text) {
	try {
		if (!(JSON.parse(text) instanceof Object)) return null;
	} catch {
		return null;
	}
	let [result, depth] = ["", 0];
	const line = () => `\n${"  ".repeat(depth)}`;
	for (const [token] of text.matchAll(TOKEN)) {
		if (token === "{" || token === "[") {
			depth += 1;
			if (depth > DEPTH_MAX) return null;
			result += token + line();
		} else if (token === "}" || token === "]") {
			depth -= 1;
			result += line() + token;
		} else {
			result += token === "," ? `,${line()}` : token === ":" ? ": " : token;
		}
	}
	return result;
}
