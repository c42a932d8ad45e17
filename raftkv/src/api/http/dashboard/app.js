// Keeps the dashboard up to date, and shows the cluster, its keys, its leases, its use or its settings.

import { access, get, isUnknownRoute, listen, messageOf, Problem } from "./api.js";
import { Browser } from "./browser.js";
import { Charts } from "./charts.js";
import { Cluster } from "./cluster.js";
import { drawDiagram, pulse } from "./diagram.js";
import { byId, setText } from "./dom.js";
import { drawHealth, getHealth } from "./health.js";
import { History } from "./history.js";
import { Leases } from "./leases.js";
import { refreshSettings } from "./settings.js";
import { drawEvents, drawLog, drawMembers } from "./tables.js";
import { number } from "./text.js";
import { refreshLoad, showFolders } from "./usage.js";

/** The pause between two polls, in milliseconds. */
const INTERVAL = 1000;
/** The pause before the leases are read again, as a multiple of the time that reading them took. */
const LEASES_COOLDOWN = 4;
/** The number of log entries to fetch. Many entries may be merged into one row. */
const LOG_ENTRIES = 200;
/** The pages besides the overview. */
const PAGES = ["keys", "leases", "load", "sizes", "settings"];

const cluster = new Cluster();
const history = new History();
const charts = new Charts(history);
const browser = new Browser();
const leases = new Leases();

function draw() {
	if (!cluster.status) return;
	const leader = cluster.respondingLeader();
	access.mayBeStale = !leader;
	document.body.classList.toggle("leaderless", !leader);
	setText(byId("cluster-name"), cluster.status.cluster);
	setText(byId("leader"), leader?.name ?? "none");
	setText(byId("commit"), number(cluster.commit));
	const revision = Math.max(0, ...cluster.members.map((member) => member.revision ?? 0));
	setText(byId("revision"), number(revision));
	browser.onRevision(revision);
	drawDiagram(cluster);
	drawMembers(cluster);
}

async function pollMembers() {
	try {
		const [status, members] = await Promise.all([get("/raft/status"), get("/raft/members")]);
		cluster.onMembers(status, members);
		document.body.dataset.connection = "open";
		setText(byId("via"), status.name);
		draw();
		if (!byId("overview").hidden) drawLog(await get(`/raft/log?limit=${LOG_ENTRIES}`), cluster.commit);
	} catch (error) {
		document.body.dataset.connection = error instanceof Problem && error.status === 401 ? "refused" : "lost";
		setText(byId("trouble"), messageOf(error));
	}
}

async function pollHealth() {
	const health = await getHealth();
	cluster.problems = typeof health === "string" ? null : health.problems;
	drawHealth(health, cluster.names());
	draw();
}

async function pollHistory() {
	if (byId("overview").hidden) return;
	let notice = "";
	try {
		const after = history.after();
		history.extend(after, await get(`/raft/history?after=${after}`));
	} catch (error) {
		notice = isUnknownRoute(error)
			? "This node runs an older version of raftkv, which keeps no history of requests and events."
			: `The history cannot be read: ${messageOf(error)}`;
	}
	charts.draw();
	drawEvents(history.events, notice, cluster.names());
}

async function pollLeases() {
	if (byId("leases").hidden) return browser.refreshLease();
	const began = performance.now();
	await leases.refresh();
	// Each lock needs a request, so many locks are refreshed less often.
	await sleep(Math.min(LEASES_COOLDOWN * (performance.now() - began), 5 * INTERVAL));
}

async function pollLoad() {
	if (!byId("load").hidden) await refreshLoad();
}

async function pollSettings() {
	if (!byId("settings").hidden) await refreshSettings();
}

/** @param {number} milliseconds */
const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/** Ends the polling and the event stream that are running. */
let stopUpdates = () => {};

/** Polls at once, and again for as long as the dashboard is visible. */
function restartUpdates() {
	stopUpdates();
	if (document.hidden) return;
	let isStopped = false;
	const stopListening = listen("/raft/events", { state: onState, commit: onCommit });
	stopUpdates = () => {
		isStopped = true;
		stopListening();
	};
	const repeat = async (/** @type {() => Promise<void>} */ poll) => {
		while (!isStopped) {
			await poll();
			await sleep(INTERVAL);
		}
	};
	// The polls are independent, so that a member that hangs does not delay the verdict.
	for (const poll of [pollHealth, pollMembers, pollHistory, pollLeases, pollLoad, pollSettings]) void repeat(poll);
}

/** @param {{ term: number, leader: number | null }} state */
function onState(state) {
	cluster.onState(state);
	draw();
}

/** @param {{ index: number }} commit */
function onCommit({ index }) {
	cluster.commit = Math.max(cluster.commit, index);
	setText(byId("commit"), number(cluster.commit));
	pulse();
}

function navigate() {
	const current = PAGES.find((page) => location.hash.startsWith(`#${page}`)) ?? "overview";
	const isChanged = !byId(`to-${current}`).hasAttribute("aria-current");
	for (const page of ["overview", ...PAGES]) {
		byId(page).hidden = page !== current;
		if (page === current) byId(`to-${page}`).setAttribute("aria-current", "page");
		else byId(`to-${page}`).removeAttribute("aria-current");
	}
	if (current === "keys") browser.open(location.hash);
	else browser.close();
	if (current === "sizes") void showFolders(location.hash);
	if (isChanged) restartUpdates();
}

addEventListener("hashchange", navigate);
document.addEventListener("visibilitychange", restartUpdates);
navigate();
