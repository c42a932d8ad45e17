// Draws the table of members and their health, and the table of the latest log entries.

import { byId, fill, h } from "./dom.js";
import { bytes, number, span } from "./text.js";

/** @import { Cluster, Member } from "./cluster.js" */

/** A certificate that expires within this many days is highlighted. */
const CERTIFICATE_DAYS = 30;
const GIB = 2 ** 30;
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
const cell = (label, kind, ...children) => h("td", { role: "cell", "data-label": label, class: kind }, ...children);

/**
 * Lists a member's problems, the most serious first.
 *
 * @param {Member} member
 */
function warnings(member) {
	const free = member.disk_free_bytes ?? 0;
	return [
		member.under_repair && "under repair",
		member.full && "quota reached",
		(member.background_errors ?? 0) > 0 && "disk errors",
		free > 0 && free < GIB + (member.state_bytes ?? 0) && "disk almost full",
	].filter((warning) => warning !== false);
}

/** @param {Cluster} cluster */
export function drawMembers(cluster) {
	const hasStopped = cluster.spare() < 0;
	const rows = cluster.members.map((member) => {
		const isLeader = member.id === cluster.leader;
		const name = h(
			"th",
			{ role: "rowheader", scope: "row", class: isLeader ? "leads" : false },
			h("span", { class: "member" }, member.name),
			h("span", { class: "address" }, member.client_address),
		);
		if (member.problem) {
			const problem = h("td", { role: "cell", colspan: 8, class: "problem", title: member.problem });
			fill(problem, h("strong", {}, "No response"));
			return h("tr", { role: "row" }, name, problem);
		}
		const lag = cluster.lag(member);
		const wrong = warnings(member);
		const days = ((member.certificate_expires ?? 0) - Date.now() / 1000) / 86_400;
		const expires = days < 0 ? "expired" : span(days * 86_400);
		const needed = cluster.isNeeded(member);
		return h(
			"tr",
			{ role: "row" },
			name,
			cell("Role", "", isLeader ? "leader" : member.kind === "learner" ? "learner" : (member.role ?? "")),
			cell("Health", "", wrong.length > 0 ? h("strong", {}, wrong.join(", ")) : "good"),
			cell("If it fails", "", hasStopped ? "–" : needed ? h("strong", {}, "writes stop") : "writes continue"),
			cell("Lag", "figure", lag === null ? "–" : number(lag)),
			cell("Version", "figure", member.version ?? "–"),
			cell("Data", "figure", bytes((member.state_bytes ?? 0) + (member.log_bytes ?? 0))),
			cell("Disk free", "figure", member.disk_free_bytes ? bytes(member.disk_free_bytes) : "–"),
			cell(
				"Certificate",
				"figure",
				!member.certificate_expires ? "–" : days < CERTIFICATE_DAYS ? h("strong", {}, expires) : expires,
			),
		);
	});
	fill(byId("members"), ...rows);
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
