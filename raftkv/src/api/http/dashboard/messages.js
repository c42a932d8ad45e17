// Words the verdict, its problems and its events for the dashboard. Draws nothing.
//
// Events have only a message, so they are recognized by their text. A message that is not
// recognized is shown as it is.

import { sentence } from "./text.js";

/** @import { Health } from "./health.js" */
/** @import { ClusterEvent } from "./history.js" */

/** The time that nodes which start together may take to find each other, in seconds. */
const STARTUP = 15;
const RESOLVED = "resolved: ";
const OF_MEMBER = /^node \d+ (\S+): (.*)$/s;
const UNREACHABLE = /^(unreachable|unavailable|no response)\b|\(endpoint \S+\)$/;
const ELECTED = / is the leader in term (\d+)$/;
const NO_LEADER = /^no leader is known/;
const NO_MAJORITY = /^\d+ of \d+ voters respond: no majority/;
const NO_VOTES = /^\d+ of \d+ voters respond, but/;
const STARTING = /^the cluster has no data and no leader yet/;
const NO_DATA = /^it is (waiting for|receiving the data)/;

/**
 * Returns the title of a verdict, and the sentence below the title.
 *
 * @param {Pick<Health, "level" | "headline" | "voters" | "working" | "spare">} verdict
 * @param {string[]} names the names of the members
 * @returns {[string, string]}
 */
export function headlineOf({ level, headline, voters, working, spare }, names) {
	if (spare === null || working < voters) {
		const [fact, ...consequence] = headline.split(": ");
		return [sentence(fact, names), consequence.length > 0 ? `${sentence(consequence.join(": "), names)}.` : ""];
	}
	// A learner causes a warning, so all nodes of a healthy cluster are voters.
	const [one, many] = level === "ok" ? ["node is healthy", "nodes are healthy"] : ["only voter works", "voters work"];
	const title = voters === 1 ? `The ${one}` : `${voters === 2 ? "Both" : `All ${voters}`} ${many}`;
	if (spare === 0) return [title, "Three voters are needed to tolerate the failure of a node."];
	return [title, `The cluster tolerates the failure of any ${spare === 1 ? "one node" : `${spare} nodes`}.`];
}

/**
 * Returns a sentence for the message of a problem or an event, and the whole message if the
 * sentence omits a part of it.
 *
 * @param {string} message
 * @param {string[]} names the names of the members
 * @returns {{ text: string, detail: string | null }}
 */
export function summarize(message, names) {
	const isResolved = message.startsWith(RESOLVED);
	const problem = isResolved ? message.slice(RESOLVED.length) : message;
	const prefix = isResolved ? "Resolved: " : "";
	const [, name, rest] = OF_MEMBER.exec(problem) ?? [];
	if (name === undefined) {
		if (isResolved && NO_MAJORITY.test(problem)) return { text: "A majority responds again", detail: null };
		return { text: prefix + sentence(problem, names), detail: null };
	}
	if (UNREACHABLE.test(rest)) {
		return isResolved
			? { text: `${name} responds again`, detail: null }
			: { text: `${name} does not respond`, detail: problem };
	}
	const [clause] = rest.split(": ");
	const [, pronoun, predicate] = /^(its?) (.*)$/s.exec(clause) ?? [];
	const text = pronoun ? `${name}${pronoun === "its" ? "’s" : ""} ${predicate}` : `${name}: ${clause}`;
	return { text: prefix + text, detail: clause === rest ? null : problem };
}

/**
 * Returns the events without those that every start of a cluster causes, and without the end of
 * an election, which the new leader's event already reports.
 *
 * @param {ClusterEvent[]} events ordered from oldest to newest
 * @param {number} started when the longest-running member started
 * @param {number} now
 */
export function noteworthy(events, started, now) {
	const first = events.find(({ message }) => ELECTED.test(message));
	const elected = first?.time ?? now;
	const wasEmpty = events.some(({ time, message }) => time <= elected && isEmpty(message));
	const isFirstTerm = ELECTED.exec(first?.message ?? "")?.[1] === "1";
	const isStart = isFirstTerm || (first !== undefined && wasEmpty) || elected - started <= STARTUP;
	const omitted = new Set();
	for (const [at, event] of events.entries()) {
		if (!isStart || event.time > elected) break;
		const subject = absenceIn(event.message);
		if (subject === null) continue;
		const end = events.slice(at).find(({ message }) => absenceIn(resolvedBy(message)) === subject);
		// A member that stays away after the first election is a real problem.
		if (end ? end.time - elected <= STARTUP : !first) omitted.add(event).add(end);
	}
	const elections = new Set(events.filter(({ message }) => ELECTED.test(message)).map(({ time }) => time));
	return events.filter(
		(event) => !omitted.has(event) && !(elections.has(event.time) && NO_LEADER.test(resolvedBy(event.message))),
	);
}

/**
 * Returns the problem whose end a message reports, or an empty string.
 *
 * @param {string} message
 */
const resolvedBy = (message) => (message.startsWith(RESOLVED) ? message.slice(RESOLVED.length) : "");

/**
 * Returns whether a message reports that no voter has data.
 *
 * @param {string} message
 */
const isEmpty = (message) => STARTING.test(message) || message.endsWith("cannot vote yet");

/**
 * Returns what a message reports as absent: the leader, the majority, a member or a member's data.
 *
 * @param {string} message
 */
function absenceIn(message) {
	if (NO_LEADER.test(message)) return "leader";
	if (NO_MAJORITY.test(message) || NO_VOTES.test(message) || STARTING.test(message)) return "majority";
	const [, name, rest] = OF_MEMBER.exec(message) ?? [];
	if (name === undefined) return null;
	return UNREACHABLE.test(rest) ? `member ${name}` : NO_DATA.test(rest) ? `data of ${name}` : null;
}
