// Computes rates and latencies from the counters and histograms of all nodes.

/**
 * The total number of requests of one kind, and the number within each latency bound.
 *
 * @typedef {{ count: number, buckets: Map<number, number> }} Histogram
 */

/** @typedef {{ node: string, write: Histogram, read: Histogram }} Sample */

/** @typedef {{ rate: number, p50: number | null, p99: number | null }} Load */

const SAMPLE = /^raftkv_(write|read)_seconds_(?:count|bucket\{le="([^"]*)"\}) (\S+)/gm;

/**
 * Parses the OpenMetrics text format.
 *
 * @param {string} text
 * @returns {Sample}
 */
export function parse(text) {
	const node = /^raftkv_node_info\{.*node="([^"]*)"/m.exec(text)?.[1] ?? "";
	/** @type {Sample} */
	const sample = { node, write: { count: 0, buckets: new Map() }, read: { count: 0, buckets: new Map() } };
	for (const [, kind, bound, value] of text.matchAll(SAMPLE)) {
		const histogram = sample[/** @type {"write" | "read"} */ (kind)];
		if (bound === undefined) histogram.count = Number(value);
		else histogram.buckets.set(bound === "+Inf" ? Infinity : Number(bound), Number(value));
	}
	return sample;
}

/**
 * Computes the load between two samples of the same nodes.
 *
 * @param {Map<string, Sample>} before
 * @param {Map<string, Sample>} now
 * @param {"write" | "read"} kind
 * @param {number} seconds
 * @returns {Load}
 */
export function between(before, now, kind, seconds) {
	let count = 0;
	/** @type {Map<number, number>} */
	const buckets = new Map();
	for (const [node, sample] of now) {
		const earlier = before.get(node)?.[kind];
		// A node that is new or has restarted is counted from the next sample on.
		if (!earlier || sample[kind].count < earlier.count) continue;
		count += sample[kind].count - earlier.count;
		for (const [bound, value] of sample[kind].buckets) {
			buckets.set(bound, (buckets.get(bound) ?? 0) + value - (earlier.buckets.get(bound) ?? 0));
		}
	}
	return { rate: count / seconds, p50: quantile(buckets, count, 0.5), p99: quantile(buckets, count, 0.99) };
}

/**
 * Returns the latency within which a fraction of the requests completed. Like Prometheus, it
 * assumes that requests are distributed evenly within a bucket.
 *
 * @param {Map<number, number>} buckets
 * @param {number} count
 * @param {number} share
 */
function quantile(buckets, count, share) {
	if (count === 0) return null;
	let [below, until] = [0, 0];
	for (const [bound, value] of [...buckets].sort(([a], [b]) => a - b)) {
		if (value >= share * count) {
			if (bound === Infinity) return below;
			return below + ((bound - below) * (share * count - until)) / (value - until);
		}
		[below, until] = [bound, value];
	}
	return below;
}
