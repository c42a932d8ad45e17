// Shows an error as one sentence. The message of the node, which may be a long chain of causes,
// appears only on request.

import { access, messageOf, Problem } from "./api.js";
import { h } from "./dom.js";

/** The cause of an error by its HTTP status. @type {Record<number, string>} */
const CAUSES = {
	400: "the request is invalid",
	401: "the cluster does not accept your credentials",
	410: "the revision has been compacted",
	413: "the data is too large",
	502: "no node responds",
	503: "the cluster is busy or unavailable",
	504: "the cluster did not respond in time",
	507: "the store is full or a limit is reached",
};

/** @param {unknown} error */
export const isDenied = (error) => error instanceof Problem && error.status === 403;

/**
 * Returns an element that reveals a text when it is opened.
 *
 * @param {string} text
 */
export const details = (text) => h("details", {}, h("summary", {}, "Details"), h("p", {}, text));

/**
 * Returns a sentence about an error, with its details.
 *
 * @param {unknown} error
 * @param {string} action what has failed, such as `list the leases`
 * @param {string} [tip] a further sentence
 */
export const failure = (error, action, tip) =>
	h("div", { class: "failure" }, h("p", {}, explain(error, action), tip && ` ${tip}`), details(messageOf(error)));

/**
 * Returns a sentence about an error.
 *
 * @param {unknown} error
 * @param {string} action what has failed, such as `list the leases`
 */
export function explain(error, action) {
	if (isDenied(error)) return `You do not have permission to ${action}.`;
	if (error instanceof Problem && error.code === "outcome_unknown") {
		return "The cluster has not confirmed the change, but may have applied it. Check the key before you retry.";
	}
	return `The dashboard cannot ${action}, because ${causeOf(error)}.`;
}

/** @param {unknown} error */
export function causeOf(error) {
	const unexpected = "an unexpected error occurred";
	if (!(error instanceof Problem)) return unexpected;
	if (error.code === "unreachable") return "its server does not respond";
	// This response comes from `raftkv-cli dashboard`, which has a new secret after each start.
	if (error.status === 401 && error.message.includes("access secret")) {
		return "you need to open the new address that raftkv-cli dashboard has printed";
	}
	const status = error.code === "timeout" ? 504 : error.status;
	if (access.mayBeStale && (status === 503 || status === 504)) return "the cluster has no leader";
	return CAUSES[status] ?? unexpected;
}
