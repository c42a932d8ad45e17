// Shows the settings of the cluster.

import { get, isUnknownRoute, messageOf } from "./api.js";
import { byId, h, setText, update } from "./dom.js";
import { cell } from "./tables.js";

/**
 * A setting, as in `/raft/settings`.
 *
 * @typedef {object} Setting
 * @property {string} name
 * @property {string} value
 * @property {string} source
 * @property {string} description
 */

export async function refreshSettings() {
	let notice = "";
	try {
		/** @type {Setting[]} */
		const settings = await get("/raft/settings");
		update(byId("setting-rows"), ...settings.map(settingRow));
	} catch (error) {
		notice = isUnknownRoute(error)
			? "This node runs an older version of raftkv, which has no settings in the cluster."
			: `The settings cannot be read: ${messageOf(error)}`;
	}
	byId("setting-table").hidden = notice !== "";
	setText(byId("setting-notice"), notice);
}

/** @param {Setting} setting */
function settingRow({ name, value, source, description }) {
	return h(
		"tr",
		{ role: "row" },
		h("th", { role: "rowheader", scope: "row" }, h("code", {}, name)),
		cell("Value", "", source === "default" ? value : h("strong", {}, value)),
		cell("Source", "", source),
		cell("Description", "wide", description),
	);
}
