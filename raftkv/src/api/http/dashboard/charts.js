// Charts of request rates and latencies. Nodes keep no history, so the charts start when the
// dashboard is opened.

import { getMetrics } from "./api.js";
import { byId, setText } from "./dom.js";
import { between, parse } from "./metrics.js";
import { latency, short } from "./text.js";

/** @import uPlotClass from "uplot" */
/** @import { Load, Sample } from "./metrics.js" */

const uPlot = /** @type {typeof uPlotClass} */ (Reflect.get(globalThis, "uPlot"));
/** The maximum and the initial time span of a chart, in seconds. */
const WINDOW = 300;
const WINDOW_MIN = 60;
const HEIGHT = 170;

/**
 * Resolves a colour variable of the style sheet, because a canvas cannot use variables.
 *
 * @param {string} name
 */
function colour(name) {
	const probe = byId("probe");
	probe.style.color = `var(${name})`;
	return getComputedStyle(probe).color;
}

/**
 * @param {string} id
 * @param {(value: number) => string} format
 * @param {number} least the minimum upper bound of the y axis
 */
function chart(id, format, least) {
	const host = byId(id);
	/** @param {string} name @param {number} width */
	const line = (name, width) => ({ stroke: () => colour(name), width, points: { show: false } });
	const axis = {
		stroke: () => colour("--muted"),
		font: "12px Atkinson, sans-serif",
		grid: { stroke: () => colour("--line"), width: 1 },
		ticks: { show: false },
	};
	const time = (/** @type {uPlotClass} */ _, /** @type {number[]} */ splits) =>
		splits.map((at) => new Date(at * 1000).toTimeString().slice(0, 8));
	const plot = new uPlot(
		{
			width: host.clientWidth || 400,
			height: HEIGHT,
			legend: { show: false },
			cursor: { show: false },
			padding: [8, 28, 0, 0],
			scales: {
				x: {
					range: ({ data: [times] }, min) => {
						const end = times[times.length - 1] ?? Date.now() / 1000;
						return [Math.min(min || end, end - WINDOW_MIN), end];
					},
				},
				y: { range: (_, __, max) => [0, Math.max(max || 0, least) * 1.15] },
			},
			axes: [
				{ ...axis, grid: { show: false }, values: time, space: 90, size: 28 },
				{
					...axis,
					values: (_, splits) => splits.map((value) => format(value).replace(/\.0+(?= )/, "")),
					size: 62,
					space: 38,
					gap: 8,
				},
			],
			series: [{}, line("--accent", 2), line("--muted", 1.25)],
		},
		[[], [], []],
		host,
	);
	const resize = () => {
		// The chart has no width while the keys are shown.
		if (host.clientWidth > 0) plot.setSize({ width: host.clientWidth, height: HEIGHT });
	};
	new ResizeObserver(resize).observe(host);
	return plot;
}

export class Charts {
	/** @type {Map<string, Sample>} */
	#before = new Map();
	#polledAt = 0;
	/** The sample times. The rates and the p99 latencies each have a write and a read series. */
	#times = /** @type {number[]} */ ([]);
	#rates = /** @type {(number | null)[][]} */ ([[], []]);
	#latencies = /** @type {(number | null)[][]} */ ([[], []]);
	#rateChart = chart("rates", short, 10);
	#latencyChart = chart("latencies", (value) => (value === 0 ? "0" : latency(value)), 1e-3);

	constructor() {
		const redraw = () => this.#draw();
		matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
		document.fonts.ready.then(redraw);
	}

	/**
	 * Fetches the metrics of these nodes, and adds a point to each chart.
	 *
	 * @param {string[]} nodes
	 */
	async poll(nodes) {
		const results = await Promise.allSettled(nodes.map(getMetrics));
		const samples = results.flatMap((result) => (result.status === "fulfilled" ? [parse(result.value)] : []));
		const now = new Map(samples.map((sample) => [sample.node, sample]));
		const at = performance.now() / 1000;
		const seconds = at - this.#polledAt;
		if (this.#before.size > 0 && now.size > 0) {
			this.#add(between(this.#before, now, "write", seconds), between(this.#before, now, "read", seconds));
		}
		[this.#before, this.#polledAt] = [now, at];
	}

	/**
	 * @param {Load} writes
	 * @param {Load} reads
	 */
	#add(writes, reads) {
		this.#times.push(Date.now() / 1000);
		this.#rates[0].push(writes.rate);
		this.#rates[1].push(reads.rate);
		this.#latencies[0].push(writes.p99);
		this.#latencies[1].push(reads.p99);
		while (this.#times[0] < Date.now() / 1000 - WINDOW) {
			for (const row of [this.#times, ...this.#rates, ...this.#latencies]) row.shift();
		}
		const time = (/** @type {number | null} */ seconds) => (seconds === null ? "–" : latency(seconds));
		setText(byId("write-rate"), short(writes.rate));
		setText(byId("read-rate"), short(reads.rate));
		setText(byId("write-latency"), time(writes.p99));
		setText(byId("read-latency"), time(reads.p99));
		setText(byId("write-median"), time(writes.p50));
		setText(byId("read-median"), time(reads.p50));
		this.#draw();
	}

	#draw() {
		this.#rateChart.setData(/** @type {uPlotClass.AlignedData} */ ([this.#times, ...this.#rates]));
		this.#latencyChart.setData(/** @type {uPlotClass.AlignedData} */ ([this.#times, ...this.#latencies]));
	}
}
