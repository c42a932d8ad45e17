// Calls the HTTP API of the node that served the dashboard, or of the node to which
// `raftkv-cli dashboard` forwards requests.

/** The timeout of a request, in milliseconds. */
const TIMEOUT = 9000;
/** The delay before a broken stream is reopened, in milliseconds. */
const RETRY = 150;
const RETRY_MAX = 2000;
/** A smaller difference between clocks, in seconds, may come from the rounding of `Date` headers. */
const SKEW_MIN = 5;

/** An error from the API, the proxy or the network. */
export class Problem extends Error {
	/**
	 * @param {number} status the HTTP status, or 0 if there was no response
	 * @param {string} code
	 * @param {string} detail
	 */
	constructor(status, code, detail) {
		super(detail);
		this.status = status;
		this.code = code;
	}
}

/**
 * Returns the message of an error.
 *
 * @param {unknown} error
 */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** How far the node's clock is ahead of the browser's clock, in seconds. */
let skew = 0;

/** Returns the node's time in seconds since the Unix epoch, so that ages do not depend on the browser's clock. */
export const now = () => Date.now() / 1000 + skew;

/**
 * `write` is false behind `raftkv-cli dashboard --read-only`. `mayBeStale` is true while there is
 * no leader, because then no node knows whether its data is current.
 */
export const access = { write: true, mayBeStale: false };

/**
 * @param {string} path
 * @param {RequestInit} [options]
 * @returns {Promise<Response>}
 */
async function request(path, options = {}) {
	/** @type {Response} */
	let response;
	try {
		response = await fetch(path, { signal: AbortSignal.timeout(TIMEOUT), cache: "no-store", ...options });
	} catch (error) {
		if (error instanceof DOMException && error.name === "TimeoutError") {
			throw new Problem(0, "timeout", `there was no response within ${TIMEOUT / 1000} s`);
		}
		throw new Problem(0, "unreachable", "the dashboard's server is unreachable");
	}
	access.write = response.headers.get("raftkv-access") !== "read";
	const ahead = (Date.parse(response.headers.get("date") ?? "") - Date.now()) / 1000;
	skew = Math.abs(ahead) >= SKEW_MIN ? ahead : 0;
	if (response.ok) return response;
	throw problemOf(response.status, await response.text());
}

/**
 * Parses an error response. Nodes send JSON, and `raftkv-cli dashboard` sends plain text.
 *
 * @param {number} status
 * @param {string} text
 */
function problemOf(status, text) {
	try {
		const { code, detail } = JSON.parse(text);
		return new Problem(status, code, detail);
	} catch {
		return new Problem(status, "", text.trim() || `the server responded with status ${status}`);
	}
}

/**
 * @param {string} path
 * @returns {Promise<any>}
 */
export const get = async (path) => parse(await (await request(path)).text());

/**
 * Parses a response. The lease ID of a key becomes a string, because a number would be rounded. The
 * pattern cannot match inside a string, where quotes are escaped.
 *
 * @param {string} text
 */
export const parse = (text) => JSON.parse(text.replace(/"lease":(\d+)/g, '"lease":"$1"'));

/**
 * Reads keys.
 *
 * @param {string} query
 */
export const getKeys = (query) => getOrStale(`/v1/range?${query}`);

/**
 * Returns when each revision was written, in RFC 3339, or `null` for a revision without a time.
 *
 * @param {number[]} revisions at most 1,000
 * @returns {Promise<(string | null)[]>}
 */
export const getTimes = async (revisions) => (await getOrStale(`/v1/times?revisions=${revisions.join(",")}`)).times;

/**
 * Reads from the store. Without a leader, falls back to a stale read from a single node.
 *
 * @param {string} path a path with a query
 */
async function getOrStale(path) {
	try {
		if (!access.mayBeStale) return await get(path);
	} catch (error) {
		// The leader may have been lost during the request.
		if (!access.mayBeStale) throw error;
	}
	return get(`${path}&level=stale`);
}

/**
 * Executes one operation if a condition holds, and returns whether the condition held.
 *
 * @param {object} condition
 * @param {object} operation
 * @returns {Promise<boolean>}
 */
export async function writeIf(condition, operation) {
	const response = await request("/v1/txn", {
		method: "POST",
		headers: { "content-type": "application/json" },
		// biome-ignore lint/suspicious/noThenProperty: the API gives the field this name
		body: JSON.stringify({ if: [condition], then: [operation] }),
	}).catch((error) => {
		// Without a response from the cluster, the write may have been applied.
		throw [0, 504].includes(error.status) ? new Problem(error.status, "outcome_unknown", error.message) : error;
	});
	return (await response.json()).branch === "then";
}

/**
 * Reads server-sent events only as fast as the caller takes them, until the caller stops or the
 * request times out. Unlike `listen`, it throws the node's errors and does not reconnect.
 *
 * @param {string} path
 * @returns {AsyncGenerator<{ name: string, id: number | null, data: any, length: number }>}
 */
export async function* getEvents(path) {
	const body = /** @type {ReadableStream<BufferSource>} */ ((await request(path)).body);
	const reader = body.pipeThrough(new TextDecoderStream()).getReader();
	let rest = "";
	try {
		for (let part = await reader.read(); !part.done; part = await reader.read()) {
			rest += part.value;
			// A large value arrives in many parts, which need not be searched again and again.
			if (!part.value.includes("\n")) continue;
			const events = rest.split("\n\n");
			rest = events.pop() ?? "";
			for (const event of events) {
				const lines = event.split("\n");
				const [name = "message", id, data] = ["event: ", "id: ", "data: "].map((field) =>
					lines.find((line) => line.startsWith(field))?.slice(field.length),
				);
				if (data === undefined) continue;
				if (name === "problem") throw problemOf(JSON.parse(data).status, data);
				yield { name, id: id === undefined ? null : Number(id), data: parse(data), length: event.length };
			}
		}
	} catch (error) {
		// A stream that was interrupted or has timed out simply ends.
		if (error instanceof Problem) throw error;
	} finally {
		reader.cancel().catch(() => {});
	}
}

/**
 * Listens to server-sent events, and reconnects promptly when the stream breaks, because the
 * browser itself would wait for seconds. Returns a function that stops listening.
 *
 * @param {string} path
 * @param {Record<string, (data: any) => void>} listeners the listener for each event name
 * @returns {() => void}
 */
export function listen(path, listeners) {
	/** @type {EventSource} */
	let source;
	let timer = 0;
	let pause = RETRY;
	const open = () => {
		source = new EventSource(path);
		source.onopen = () => {
			pause = RETRY;
		};
		source.onerror = () => {
			source.close();
			timer = setTimeout(open, pause);
			pause = Math.min(2 * pause, RETRY_MAX);
		};
		for (const [name, listener] of Object.entries(listeners)) {
			source.addEventListener(name, (event) => listener(JSON.parse(event.data)));
		}
	};
	open();
	return () => {
		clearTimeout(timer);
		source.close();
	};
}
