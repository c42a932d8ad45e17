// The state of the cluster, assembled from the responses of several routes. Draws nothing.

import { list } from "./text.js";

/**
 * A member with the status that it reports, as in `/raft/members`.
 *
 * @typedef {object} Member
 * @property {number} id
 * @property {string} name
 * @property {string} client_address
 * @property {string} kind `voter` or `learner`
 * @property {string | null} problem why there is no status
 * @property {string} [version]
 * @property {string} [role]
 * @property {number} [term]
 * @property {number} [leader]
 * @property {number} [log_last]
 * @property {number} [commit]
 * @property {number} [applied]
 * @property {number} [revision]
 * @property {number} [uptime_ms]
 * @property {number} [state_bytes]
 * @property {number} [log_bytes]
 * @property {boolean} [full]
 * @property {boolean} [under_repair]
 * @property {number} [background_errors]
 * @property {number} [disk_free_bytes]
 * @property {number} [certificate_expires]
 */

/**
 * The parts of `/raft/status` that are used.
 *
 * @typedef {object} Status
 * @property {string} cluster
 * @property {string} name
 * @property {number[]} voters
 * @property {number[]} voters_outgoing
 */

/** @typedef {{ at: Date, text: string }} ClusterEvent */

/** The maximum number of election events that are kept. */
const EVENTS_MAX = 50;

export class Cluster {
	/** @type {Status | null} */
	status = null;
	/** @type {Member[]} */
	members = [];
	term = 0;
	/** @type {number | null} */
	leader = null;
	commit = 0;
	/** Events since the dashboard was opened, newest first. @type {ClusterEvent[]} */
	events = [];

	/** @param {number | null} id */
	nameOf(id) {
		return this.members.find((member) => member.id === id)?.name ?? `node ${id}`;
	}

	/**
	 * Records that a node has changed its role or learned of a leader.
	 *
	 * @param {{ node: number, role: string, term: number, leader: number | null }} change
	 */
	onState({ node, role, term, leader }) {
		if (term < this.term) return;
		if (leader === null && role.endsWith("candidate") && term > 0) {
			this.#note(`${this.nameOf(node)} is requesting votes`);
		}
		this.#follow(term, leader);
	}

	/**
	 * @param {Status} status
	 * @param {Member[]} members
	 */
	onMembers(status, members) {
		this.status = status;
		this.members = members.sort((a, b) => a.id - b.id);
		for (const { id, role, term = 0, commit = 0 } of members) {
			// Followers may not have noticed yet that their leader is gone.
			if (role === "leader" && term >= this.term) this.#follow(term, id);
			this.commit = Math.max(this.commit, commit);
		}
	}

	/**
	 * @param {number} term
	 * @param {number | null} leader
	 */
	#follow(term, leader) {
		if (term === this.term && leader === this.leader) return;
		if (this.term === 0) {
			// The dashboard has just been opened, so the election may have happened long ago.
		} else if (leader !== null) {
			this.#note(`${this.nameOf(leader)} became the leader in term ${term}`);
		} else if (this.leader !== null) {
			this.#note(`${this.nameOf(this.leader)} is no longer the leader`);
		}
		this.term = term;
		this.leader = leader;
	}

	/** @param {string} text */
	#note(text) {
		if (this.events[0]?.text === text) return;
		this.events.unshift({ at: new Date(), text });
		this.events.length = Math.min(this.events.length, EVENTS_MAX);
	}

	/**
	 * Returns how many entries a member is behind the leader, or `null` if that is unknown.
	 *
	 * @param {Member} member
	 */
	lag(member) {
		const leader = this.members.find(({ id }) => id === this.leader);
		if (member.log_last === undefined || leader?.log_last === undefined) return null;
		return Math.max(0, leader.log_last - member.log_last);
	}

	/** Returns the current voters. */
	voters() {
		const voting = new Set([...(this.status?.voters ?? []), ...(this.status?.voters_outgoing ?? [])]);
		return this.members.filter(({ id }) => voting.has(id));
	}

	/** Returns the voters that currently count toward a quorum. */
	alive() {
		return this.voters().filter(({ problem, under_repair }) => !problem && !under_repair);
	}

	/** Returns the voter sets that each need a majority: old and new during a membership change. */
	#groups() {
		const groups = [this.status?.voters ?? [], this.status?.voters_outgoing ?? []];
		return groups.filter((group) => group.length > 0);
	}

	/** How many more voters may fail before writes stop. Negative if writes have stopped. */
	spare() {
		const alive = new Set(this.alive().map(({ id }) => id));
		const spares = this.#groups().map((group) => group.filter((id) => alive.has(id)).length - majority(group));
		return spares.length > 0 ? Math.min(...spares) : 0;
	}

	/**
	 * Whether writes would stop if this member failed now.
	 *
	 * @param {Member} member
	 */
	isNeeded(member) {
		if (this.spare() < 0) return false;
		const others = new Set(this.alive().flatMap(({ id }) => (id === member.id ? [] : [id])));
		return this.#groups().some(
			(group) => group.includes(member.id) && group.filter((id) => others.has(id)).length < majority(group),
		);
	}

	/** Returns the most important fact about the cluster as a title, and its consequence as text. */
	summary() {
		const [alive, voters, spare] = [this.alive(), this.voters(), this.spare()];
		const unavailable = voters.filter((voter) => !alive.includes(voter)).map(({ name }) => name);
		const are = unavailable.length === 1 ? "is" : "are";
		if (spare < 0) {
			const cause = `${list(unavailable)} ${are} unavailable, as seen from ${this.status?.name}.`;
			return {
				title: "Writes have stopped",
				text: `${cause} Writes resume automatically once ${majority(voters)} of ${voters.length} voters are available.`,
			};
		}
		if (this.leader === null) {
			return { title: "Electing a leader", text: "Writes wait for the election, which takes 1 to 2 seconds." };
		}
		const title = `${this.nameOf(this.leader)} is the leader`;
		const names = alive.map(({ name }) => name);
		if (voters.length === 1) return { title, text: "It is the only voter. If it fails, writes stop." };
		if (spare === 0) {
			const missing = unavailable.length > 0 ? `${list(unavailable)} ${are} unavailable. ` : "";
			return { title, text: `${missing}If ${list(names, "or")} fails${missing && " too"}, writes stop.` };
		}
		const any = spare === 1 ? "Any one" : `Any ${spare}`;
		return { title, text: `${any} of ${list(names)} can fail without stopping writes.` };
	}
}

/** @param {unknown[]} group */
function majority(group) {
	return Math.floor(group.length / 2) + 1;
}
