// The last hour of rates, latencies and events, as the nodes have recorded it. Draws nothing.

/** @import { Level } from "./health.js" */

/** @typedef {{ rate: number, p50: number | null, p99: number | null }} Load */
/** @typedef {{ time: number, write: Load, read: Load }} Sample */
/** @typedef {{ time: number, level: Level, message: string }} ClusterEvent */

/** How much history is kept, in seconds. */
const KEPT = 3600;
/**
 * How many seconds are fetched again, because an event can arrive after a sample of the same time.
 * The times at which two nodes record an event also differ by less than this.
 */
const OVERLAP = 10;
/** A longer interval between two samples, in seconds, means that the node was not recording. */
const GAP = 30;

export class History {
	/** Oldest first. @type {Sample[]} */
	samples = [];
	/** Oldest first. @type {ClusterEvent[]} */
	events = [];
	/** The events that are shown. @type {ClusterEvent[]} */
	shown = [];

	/** Returns the time after which the history must be fetched. */
	after() {
		return Math.max(0, Math.floor(this.samples.at(-1)?.time ?? 0) - OVERLAP);
	}

	/**
	 * Adds a response of `/raft/history`, which replaces the samples after a time. Another node may
	 * have sent the earlier responses, so a known event can come again with another time.
	 *
	 * @param {number} after
	 * @param {{ samples: Sample[], events: ClusterEvent[] }} newer
	 */
	extend(after, newer) {
		const oldest = (newer.samples.at(-1)?.time ?? after) - KEPT;
		this.samples = [...this.samples.filter(({ time }) => time > oldest && time <= after), ...newer.samples];
		const known = this.events.filter(({ time }) => time > oldest);
		const unmatched = new Set(known);
		const isNew = (/** @type {ClusterEvent} */ { time, message }) => {
			const same = [...unmatched].find((event) => event.message === message && Math.abs(event.time - time) < OVERLAP);
			return !(same && unmatched.delete(same));
		};
		this.events = [...known, ...newer.events.filter(isNew)].sort((a, b) => a.time - b.time);
	}

	/**
	 * Returns the samples, with an empty point in each gap so that no line is drawn across the gap.
	 *
	 * @returns {{ time: number, write?: Load, read?: Load }[]}
	 */
	points() {
		return this.samples.flatMap((sample, at) => {
			const previous = this.samples[at - 1] ?? sample;
			return sample.time - previous.time > GAP ? [{ time: previous.time + 1 }, sample] : [sample];
		});
	}
}
