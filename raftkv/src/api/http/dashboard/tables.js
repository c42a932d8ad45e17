// Draws the members, the events and the latest log entries.

import { now } from "./api.js";
import { byId, fill, h, setText, update } from "./dom.js";
import { LEVELS, withCode } from "./health.js";
import { bytes, clock, number, sentence, span } from "./text.js";

/** @import { Cluster } from "./cluster.js" */
/** @import { ClusterEvent } from "./history.js" */

/** A certificate that expires within this many seconds is highlighted. */
const EXPIRES_SOON = 30 * 86_400;
/** The number of rows in the log table. */
const ROWS = 12;
/** The commands that leases and checkpoints write every few seconds. */
const HOUSEKEEPING = ["expire", "keep lease alive", "audit"];

/**
 * An entry of `/raft/log`.
 *
 * @typedef {{ index: number, term: number, kind: string, bytes: number, commands: Record<string, number> }} Entry
 */

/**
 * Creates a cell. On a narrow screen the table has no header, so the label precedes the cell.
 *
 * @param {string} label
 * @param {string} kind
 * @param {...import("./dom.js").Child} children
 */
export const cell = (label, kind, ...children) =>
	h("td", { role: "cell", "data-label": label, class: kind }, ...children);

/** @param {Cluster} cluster */
export function drawMembers(cluster) {
	const rows = cluster.members.map((member) => {
		const isLeader = member.id === cluster.leader;
		const trouble = cluster.troubleOf(member);
		const row = { role: "row", "data-level": trouble?.level ?? "ok" };
		const name = h(
			"th",
			{ role: "rowheader", scope: "row", class: isLeader ? "leads" : false },
			h("span", { class: "member" }, member.name),
			h("span", { class: "address" }, member.client_address),
		);
		if (member.problem) {
			const problem = { role: "cell", colspan: 8, class: "wide", title: member.problem };
			return h("tr", row, name, h("td", problem, h("strong", {}, "No response")));
		}
		const lag = cluster.lag(member);
		const valid = (member.certificate_expires ?? 0) - now();
		const expires = valid < 0 ? "expired" : span(valid);
		return h(
			"tr",
			row,
			name,
			cell("Role", "", isLeader ? "leader" : member.kind === "learner" ? "learner" : (member.role ?? "")),
			cell("Health", "", trouble ? h("strong", {}, trouble.kinds.join(", ")) : cluster.problems ? "good" : "unknown"),
			cell("Lag", "figure", lag === null ? "–" : number(lag)),
			cell("Version", "figure", member.version ?? "–"),
			cell("Data", "figure", bytes(member.state_bytes ?? 0)),
			cell("Log on disk", "figure", bytes(member.log_bytes ?? 0)),
			cell("Disk free", "figure", member.disk_free_bytes ? bytes(member.disk_free_bytes) : "–"),
			cell(
				"Certificate",
				"figure",
				!member.certificate_expires ? "–" : valid < EXPIRES_SOON ? h("strong", {}, expires) : expires,
			),
		);
	});
	update(byId("members"), ...rows);
}

/**
 * @param {ClusterEvent[]} events ordered from oldest to newest
 * @param {string} notice why the history is incomplete, or an empty string
 * @param {string[]} names the names of the members
 */
export function drawEvents(events, notice, names) {
	const items = events.map(({ time, level, message }) =>
		h(
			"li",
			{ "data-level": level },
			h("time", { datetime: new Date(time * 1000).toISOString() }, clock(time)),
			h("p", {}, level !== "ok" && h("strong", {}, `${LEVELS[level]} `), ...withCode(sentence(message, names))),
		),
	);
	update(byId("events"), ...items.reverse());
	byId("events").hidden = items.length === 0;
	setText(byId("quiet"), notice || (items.length === 0 ? "This node has recorded no elections or problems." : ""));
}

/** @param {Entry} entry */
const isHousekeeping = ({ kind, commands }) =>
	kind === "commands" && Object.keys(commands).every((name) => HOUSEKEEPING.includes(name));

/**
 * Merges consecutive housekeeping entries into one row, so that they do not hide other entries.
 *
 * @param {Entry[]} entries ordered from newest to oldest
 */
export function merged(entries) {
	/** @type {Entry[]} */
	const rows = [];
	for (const entry of entries) {
		const newer = rows.at(-1);
		if (newer?.term !== entry.term || !isHousekeeping(newer) || !isHousekeeping(entry)) {
			rows.push({ ...entry, commands: { ...entry.commands } });
			continue;
		}
		newer.bytes += entry.bytes;
		for (const [name, count] of Object.entries(entry.commands)) {
			newer.commands[name] = (newer.commands[name] ?? 0) + count;
		}
	}
	return rows;
}

/** @param {Entry} entry */
function describe({ kind, commands }) {
	if (kind === "noop") return "start of a term";
	if (kind === "membership") return "membership";
	const parts = Object.entries(commands).map(([name, count]) => (count === 1 ? name : `${number(count)} × ${name}`));
	return parts.join(", ") || kind;
}

/**
 * @param {Entry[]} entries ordered from newest to oldest
 * @param {number} commit
 */
export function drawLog(entries, commit) {
	const shown = merged(entries).slice(0, ROWS);
	const rows = shown.map((entry, index) => {
		const isRepeated = shown[index - 1]?.term === entry.term;
		return h(
			"tr",
			{ class: entry.index > commit ? "waits" : false },
			h("td", { class: "figure" }, number(entry.index)),
			h("td", { class: isRepeated ? "figure same" : "figure" }, number(entry.term)),
			h("td", { class: "figure" }, bytes(entry.bytes)),
			h("td", {}, describe(entry), entry.index > commit && " (not committed yet)"),
		);
	});
	fill(byId("log"), ...rows);
}
