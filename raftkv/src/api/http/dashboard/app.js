// Keeps the dashboard up to date, and shows either the cluster or its keys.

import { access, get, listen, messageOf, Problem } from "./api.js";
import { Browser } from "./browser.js";
import { Charts } from "./charts.js";
import { Cluster } from "./cluster.js";
import { drawDiagram, pulse } from "./diagram.js";
import { byId, fill, h, setText } from "./dom.js";
import { drawLog, drawMembers } from "./tables.js";
import { number } from "./text.js";

/** How often the members are polled, in milliseconds. */
const INTERVAL = 1000;
/** The number of log entries to fetch. Many entries may be merged into one row. */
const LOG_ENTRIES = 200;
/** The number of election events to show. */
const EVENTS = 3;

const cluster = new Cluster();
const charts = new Charts();
const browser = new Browser();

function draw() {
	const { title, text } = cluster.summary();
	setText(byId("title"), title);
	setText(byId("summary"), text);
	document.title = `${title} · raftkv`;
	access.mayBeStale = cluster.spare() < 0 || cluster.leader === null;
	document.body.classList.toggle("stopped", access.mayBeStale);
	setText(byId("cluster-name"), cluster.status?.cluster ?? "");
	setText(byId("commit"), number(cluster.commit));
	const revision = Math.max(0, ...cluster.members.map((member) => member.revision ?? 0));
	setText(byId("revision"), number(revision));
	browser.onRevision(revision);
	drawDiagram(cluster);
	drawMembers(cluster);
	const events = cluster.events
		.slice(0, EVENTS)
		.map(({ at, text }) => h("li", {}, h("time", { datetime: at.toISOString() }, at.toTimeString().slice(0, 8)), text));
	fill(byId("events"), ...events);
	byId("quiet").hidden = events.length > 0;
}

/** @param {unknown} error */
function showProblem(error) {
	document.body.dataset.connection = error instanceof Problem && error.status === 401 ? "refused" : "lost";
	setText(byId("trouble"), messageOf(error));
}

async function poll() {
	try {
		const [status, members] = await Promise.all([get("/raft/status"), get("/raft/members")]);
		cluster.onMembers(status, members);
		document.body.dataset.connection = "open";
		setText(byId("via"), status.name);
		draw();
		if (byId("overview").hidden) return;
		const nodes = cluster.members.filter(({ problem }) => !problem).map(({ name }) => name);
		const [entries] = await Promise.all([get(`/raft/log?limit=${LOG_ENTRIES}`), charts.poll(nodes)]);
		drawLog(entries, cluster.commit);
	} catch (error) {
		showProblem(error);
	}
}

/** Polls the cluster while the dashboard is visible. */
function startUpdates() {
	/** Stops the polling and the event stream. @type {(() => void) | null} */
	let stop = null;
	const start = () => {
		let timer = 0;
		let isStopped = false;
		const next = async () => {
			await poll();
			if (!isStopped) timer = setTimeout(next, INTERVAL);
		};
		const stopListening = listen("/raft/events", { state: onState, commit: onCommit });
		void next();
		return () => {
			isStopped = true;
			clearTimeout(timer);
			stopListening();
		};
	};
	const change = () => {
		stop?.();
		stop = document.hidden ? null : start();
	};
	document.addEventListener("visibilitychange", change);
	change();
}

/** @param {{ node: number, role: string, term: number, leader: number | null }} state */
function onState(state) {
	cluster.onState(state);
	if (cluster.status) draw();
}

/** @param {{ index: number }} commit */
function onCommit({ index }) {
	cluster.commit = Math.max(cluster.commit, index);
	setText(byId("commit"), number(cluster.commit));
	pulse();
}

function navigate() {
	const isKeys = location.hash.startsWith("#keys");
	byId("overview").hidden = isKeys;
	byId("keys").hidden = !isKeys;
	for (const [id, isCurrent] of /** @type {[string, boolean][]} */ ([
		["to-overview", !isKeys],
		["to-keys", isKeys],
	])) {
		if (isCurrent) byId(id).setAttribute("aria-current", "page");
		else byId(id).removeAttribute("aria-current");
	}
	if (isKeys) browser.open(location.hash);
	else browser.close();
}

addEventListener("hashchange", navigate);
navigate();
startUpdates();
