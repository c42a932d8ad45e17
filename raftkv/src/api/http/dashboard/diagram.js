// Draws the cluster as a ring. The leader is filled, lines connect it to its followers, and the
// arc around a follower shows how much of the log the follower has.

import { byId, fill, svg } from "./dom.js";
import { list, number } from "./text.js";

/** @import { Cluster, Member } from "./cluster.js" */

const CENTER = { x: 180, y: 150 };
const RING = 104;
const NODE = 27;
const ARC = NODE + 6;
/** In a cluster with more nodes than this, the nodes are drawn smaller and the ring is taller. */
const LARGE = 5;
/** The lag, in entries, at which a node's arc begins to shrink, and at which it is empty. */
const LAG_MIN = 100;
const LAG_MAX = 100_000;
/** The minimum interval between two commit animations, in milliseconds. */
const PULSE_INTERVAL = 900;

/**
 * @param {number} index
 * @param {number} count
 */
function position(index, count) {
	if (count === 1) return { x: CENTER.x, y: CENTER.y - 50 };
	// Two nodes are placed side by side, so that the term fits between them.
	const angle = (2 * Math.PI * index) / count - (count === 2 ? Math.PI : Math.PI / 2);
	const ring = count > LARGE ? RING * 1.3 : RING;
	return { x: CENTER.x + RING * 1.2 * Math.cos(angle), y: CENTER.y + ring * Math.sin(angle) };
}

/**
 * @param {Cluster} cluster
 * @param {Member} member
 */
function state(cluster, member) {
	if (member.problem) return "no response";
	const trouble = cluster.troubleOf(member);
	// The state of a learner, below, also has its lag.
	if (trouble && trouble.kinds[0] !== "learner")
		return member.id === cluster.leader ? `leader, ${trouble.kinds[0]}` : trouble.kinds[0];
	if (member.id === cluster.leader) return "leader";
	if (member.under_repair) return "no data yet";
	if (member.role === "leader") return cluster.roleOf(member);
	if (member.role?.endsWith("candidate")) return "candidate";
	const lag = cluster.lag(member);
	if (lag === null) return member.role ?? member.kind;
	const words = lag === 0 ? "up to date" : `${number(lag)} behind`;
	return member.kind === "learner" ? `learner, ${words}` : words;
}

/** Elements are reused, so that changes can be animated. @type {Map<number, SVGGElement>} */
const drawn = new Map();

/** @param {Cluster} cluster */
export function drawDiagram(cluster) {
	const { members } = cluster;
	const leader = cluster.respondingLeader()?.id ?? null;
	const points = new Map(members.map((member, index) => [member.id, position(index, members.length)]));
	const from = leader === null ? undefined : points.get(leader);
	const links = members.flatMap(({ id, problem }) => {
		const to = points.get(id);
		if (!from || !to || id === leader) return [];
		return [svg("line", { x1: from.x, y1: from.y, x2: to.x, y2: to.y, class: problem ? "link gone" : "link" })];
	});
	fill(byId("links"), ...links);

	for (const [id, node] of drawn) {
		if (points.has(id)) continue;
		node.remove();
		drawn.delete(id);
	}
	for (const member of members) {
		const node = drawn.get(member.id) ?? newNode(member);
		const { x, y } = /** @type {{ x: number, y: number }} */ (points.get(member.id));
		node.setAttribute(
			"transform",
			`translate(${x.toFixed(1)} ${y.toFixed(1)}) scale(${members.length > LARGE ? 0.8 : 1})`,
		);
		const kind = member.problem ? "gone" : member.id === leader ? "leader" : member.kind;
		node.setAttribute("class", `node ${kind}`);
		node.dataset.level = cluster.troubleOf(member)?.level ?? "ok";
		const lag = cluster.lag(member);
		const share =
			member.problem || lag === null ? 0 : 1 - Math.log(Math.max(lag, LAG_MIN) / LAG_MIN) / Math.log(LAG_MAX / LAG_MIN);
		node.querySelector(".arc")?.setAttribute("stroke-dasharray", `${Math.max(0, 100 * share).toFixed(1)} 100`);
		fill(/** @type {Element} */ (node.querySelector(".state")), state(cluster, member));
	}

	const heights = [...points.values()].map(({ y }) => y);
	const [top, bottom] = [Math.min(...heights) - ARC - 6, Math.max(CENTER.y, ...heights) + ARC + 30];
	if (members.length > 0) byId("ring").setAttribute("viewBox", `0 ${top} ${2 * CENTER.x} ${bottom - top}`);
	const isAlone = members.length === 1;
	byId("term").setAttribute("transform", `translate(${CENTER.x} ${isAlone ? CENTER.y + 44 : CENTER.y})`);
	fill(byId("term-label"), leader !== null ? "term" : "no leader in term");
	fill(byId("term-figure"), number(cluster.term));
	const words = members.map((member) => `${member.name}: ${state(cluster, member)}`);
	byId("ring").setAttribute("aria-label", `Term ${cluster.term}. ${list(words)}.`);
}

/** @param {Member} member */
function newNode({ id, name }) {
	const node = svg(
		"g",
		{},
		svg("circle", { r: ARC + 4, class: "halo" }),
		svg("circle", { r: ARC, class: "arc", pathLength: 100, transform: "rotate(-90)" }),
		svg("circle", { r: NODE, class: "body" }),
		svg("text", { class: "name", y: 5 }, name.length > 6 ? `${name.slice(0, 5)}…` : name),
		svg("text", { class: "state", y: ARC + 20 }),
	);
	drawn.set(id, node);
	byId("nodes").append(node);
	return node;
}

const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");
let lastPulse = 0;

/** Animates a commit that travels from the leader to the followers. */
export function pulse() {
	const now = performance.now();
	if (reducedMotion.matches || document.hidden || now - lastPulse < PULSE_INTERVAL) return;
	lastPulse = now;
	for (const link of document.querySelectorAll("#ring .link:not(.gone)")) {
		const [x1, y1, x2, y2] = ["x1", "y1", "x2", "y2"].map((name) => Number(link.getAttribute(name)));
		const dot = svg("circle", { r: 2.5, class: "pulse" });
		byId("pulses").append(dot);
		const travel = dot.animate(
			[{ transform: `translate(${x1}px, ${y1}px)` }, { transform: `translate(${x2}px, ${y2}px)` }],
			{ duration: 700, easing: "cubic-bezier(0.4, 0, 0.2, 1)" },
		);
		travel.onfinish = () => dot.remove();
	}
}
