// Shows the cluster's verdict on its own health. The nodes compute the verdict, and the dashboard
// only words it, so that it always agrees with `raftkv-cli status` and the alerts.

import { now } from "./api.js";
import { byId, h, setText, update } from "./dom.js";
import { details, failure } from "./errors.js";
import { headlineOf, summarize } from "./messages.js";
import { moment, span } from "./text.js";

/** @typedef {"ok" | "warning" | "degraded" | "failed"} Level */

/**
 * One problem of a member or of the whole cluster.
 *
 * @typedef {object} HealthProblem
 * @property {string} kind
 * @property {Level} level
 * @property {number | null} node
 * @property {string} message
 * @property {string | null} next what the operator should do
 * @property {number} since
 */

/**
 * The parts of `/raft/health` that are used. Times are in seconds since the Unix epoch.
 *
 * @typedef {object} Health
 * @property {Level} level
 * @property {string} headline
 * @property {number} voters
 * @property {number} working
 * @property {number | null} spare how many more voters may fail
 * @property {number} since
 * @property {number | null} last_backup
 * @property {number | null} [backed_up_through]
 * @property {{summary: string} | null} [undo] how far back the history reaches
 * @property {HealthProblem[]} problems the worst first
 */

/** The name of each level. Colour alone never tells the level. */
export const LEVELS = { ok: "Healthy", warning: "Warning", degraded: "Degraded", failed: "Failed" };

/** A title with more characters is set in a smaller size. */
const TITLE_LONG = 32;

/** A full backup that is more seconds newer than the backed-up changes shows that no backup follows the cluster. */
const FOLLOW_GAP_MAX = 60;

/**
 * @param {Health | Error} health the verdict, or the reason why there is no verdict
 * @param {string[]} names the names of the members
 */
export function drawHealth(health, names) {
	const verdict = health instanceof Error ? null : health;
	const [title, summary] = verdict ? headlineOf(verdict, names) : ["Health is unknown", ""];
	const isStarting = verdict?.problems[0]?.kind === "starting";
	const level = isStarting ? "Starting" : verdict ? LEVELS[verdict.level] : "";
	document.body.dataset.level = isStarting ? "warning" : (verdict?.level ?? "unknown");
	document.title = `${verdict && verdict.level !== "ok" ? `${level}: ` : ""}${title} · raftkv`;
	setText(byId("title"), title);
	byId("title").classList.toggle("long", title.length > TITLE_LONG);
	update(byId("summary"), ...(verdict ? withCode(summary) : [failure(health, "read the cluster's health")]));
	setText(byId("badge"), level);
	update(byId("level"), verdict && h("strong", { class: "level" }, level), verdict && ` ${since(verdict.since)}`);
	const through = verdict && followedThrough(verdict);
	setText(byId("backup-label"), through === null ? "Last backup" : "Changes backed up until");
	setText(byId("backup"), verdict ? age(through ?? verdict.last_backup) : "–");
	setText(byId("undo"), verdict?.undo ? `${verdict.undo.summary.replace(/^u/, "U")}.` : "");
	update(byId("problems"), ...(verdict?.problems.map((problem) => problemItem(problem, verdict, names)) ?? []));
}

/**
 * @param {HealthProblem} problem
 * @param {Health} verdict
 * @param {string[]} names the names of the members
 */
function problemItem({ kind, level, message, next, since: time }, { headline }, names) {
	const { text, detail } = summarize(message, names);
	const isHeadline = message === headline;
	// A command that follows a colon and ends a clause is set as code.
	const step = next?.replace(/(?<=: )raftkv(-cli)? [^`;,]+(?=;|$)/g, "`$&`");
	return h(
		"li",
		{ "data-level": kind === "starting" ? "warning" : level },
		!isHeadline && h("p", { class: "message" }, ...withCode(text)),
		step && h("p", {}, "Next: ", ...withCode(step)),
		!isHeadline && h("small", {}, `${LEVELS[level]} ${since(time)}`),
		detail !== null && details(detail),
	);
}

/**
 * Returns the time up to which a continuous backup has stored all changes, or `null` if there is no
 * such backup or a later full backup has superseded it. `raftkv-cli status` applies the same rule.
 *
 * @param {Pick<Health, "last_backup" | "backed_up_through">} verdict
 */
export function followedThrough({ last_backup, backed_up_through: through = null }) {
	return through !== null && through + FOLLOW_GAP_MAX >= (last_backup ?? 0) ? through : null;
}

/**
 * Returns the nodes of a message, in which text between backticks is a command or a setting.
 *
 * @param {string} text
 */
export const withCode = (text) => text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? h("code", {}, part) : part));

/** @param {number} time */
const since = (time) => `since ${moment(time, now())}, for ${span(now() - time)}`;

/** @param {number | null} time */
const age = (time) => (time === null ? "none recorded" : `${span(now() - time)} ago`);
