// Shows one key: its value, its earlier values, and the forms that change it.

import { access, getKeys, getTimes, messageOf, Problem, writeIf } from "./api.js";
import { byId, fill, h, setText } from "./dom.js";
import { explain, failure, isDenied } from "./errors.js";
import { indented } from "./json.js";
import { display, escaped, field, fromField, ofText, route, toBytes, toText } from "./keys.js";
import { getLease } from "./leases.js";
import { bytes, date, number, span, visible, ZONE } from "./text.js";

/**
 * The value that was written at one revision.
 *
 * @typedef {object} Version
 * @property {string} value
 * @property {number} revision
 * @property {number} created
 * @property {number} version
 * @property {string | null} lease
 * @property {Date | string} [time] when the value was written, or why that is unknown; absent until it is fetched
 */

/**
 * An unsaved edit, with its line ending and the revision that it will replace.
 *
 * @typedef {{ text: string, end: string, expected: number }} Draft
 */

/** The number of earlier values that are fetched at a time. */
const VERSIONS = 8;
/** From this value size in bytes, earlier values are fetched only when the user asks. */
const LARGE = 1 << 16;
/** The maximum number of characters of a value that are shown. */
const SHOWN_MAX = 100_000;
/** The maximum number of bytes of a binary value that are shown. */
const HEX_MAX = 2048;
const NO_TIME = "no time recorded";

/**
 * Reads a key. Returns `null` if the key does not exist at that revision.
 *
 * @param {string} key
 * @param {number} [revision] the revision to read; the default is the latest
 * @returns {Promise<Version | null>}
 */
async function read(key, revision) {
	const at = revision === undefined ? "" : `&rev=${revision}`;
	const { kvs } = await getKeys(`key=${escaped(key)}${at}`);
	const [kv] = kvs;
	if (!kv) return null;
	return {
		value: fromField("value", kv),
		revision: kv.mod_revision,
		created: kv.create_revision,
		version: kv.version,
		lease: kv.lease,
	};
}

/**
 * Fetches the times that these versions lack. A failure leaves the values readable.
 *
 * @param {Version[]} versions
 */
async function addTimes(versions) {
	const undated = versions.filter(({ time }) => time === undefined);
	if (undated.length === 0) return;
	try {
		const times = await getTimes(undated.map(({ revision }) => revision));
		for (const [at, time] of times.entries()) undated[at].time = time === null ? NO_TIME : new Date(time);
	} catch {
		for (const version of undated) version.time = "time unavailable";
	}
}

/**
 * Returns the line ending of a value, or `null` if the value mixes several kinds. A text area
 * supports only one kind, so editing such a value would change its line endings.
 *
 * @param {string} text
 * @returns {"\n" | "\r\n" | null}
 */
function lineEnd(text) {
	if (!text.includes("\r")) return "\n";
	return /\r(?!\n)|(?<!\r)\n/.test(text) ? null : "\r\n";
}

/** @param {string} binary */
function hex(binary) {
	const rows = [];
	for (let at = 0; at < Math.min(binary.length, HEX_MAX); at += 16) {
		const row = binary.slice(at, at + 16);
		const codes = [...row].map((byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join(" ");
		rows.push(`${at.toString(16).padStart(6, "0")}  ${codes.padEnd(47)}  ${row.replace(/[^ -~]/g, "·")}`);
	}
	return rows.join("\n");
}

export class ValueView {
	/** Whether the value could not be read, for a reason that may pass. */
	hasFailed = false;
	#key = /** @type {string | null} */ (null);
	#prefix = "";
	/** The current value; `null` if the key does not exist. @type {Version | null} */
	#current = null;
	/** Earlier values, newest first. @type {Version[]} */
	#earlier = [];
	/** The message that explains why the history ends. Empty if there may be earlier values. */
	#end = "";
	/** The revision that is shown, if it is an earlier one. @type {number | null} */
	#chosen = null;
	#isEdited = false;
	/** Whether JSON is shown as it is stored, instead of indented. */
	#isRaw = false;
	/** The remaining time of the current value's lease. */
	#expiry = h("span");
	/** Unsaved edits by key. @type {Map<string, Draft>} */
	#drafts = new Map();
	/** A new key that is not saved yet. @type {{ name: string, text: string } | null} */
	#newKey = null;
	#host = byId("value");
	#onWrite;

	/** @param {() => void} onWrite called after each change */
	constructor(onWrite) {
		this.#onWrite = onWrite;
		addEventListener("beforeunload", (event) => {
			if (this.#drafts.size > 0 || this.#newKey) event.preventDefault();
		});
	}

	close() {
		this.#key = null;
		this.#isEdited = false;
		this.hasFailed = false;
		fill(this.#host, h("p", { class: "hint" }, "Choose a key to see its value and its history."));
	}

	/**
	 * @param {string} key
	 * @param {string} prefix the prefix of the list to return to
	 */
	async open(key, prefix) {
		this.#prefix = prefix;
		if (key === this.#key) return;
		this.#key = key;
		this.#isEdited = false;
		// The values of the previous key must not be restored to this key.
		[this.#current, this.#earlier, this.#end] = [null, [], ""];
		fill(this.#host, ...this.#head());
		const draft = this.#drafts.get(key);
		if (draft) this.#edit(draft);
		else await this.#load();
	}

	/** Reloads the value if it has changed. An open form stays open, and saving detects conflicts. */
	async refresh() {
		const key = this.#key;
		if (key === null || this.#isEdited) return;
		const { kvs } = await getKeys(`key=${escaped(key)}&keys_only`).catch(() => ({ kvs: null }));
		if (!kvs || key !== this.#key || this.#isEdited) return;
		if (this.hasFailed) await this.#load();
		else if (kvs[0]?.mod_revision !== this.#current?.revision) await this.#load({ onlyIfChanged: true });
	}

	async refreshLease() {
		const id = this.#current?.lease;
		if (!id || this.#key === null) return;
		const lease = await getLease(id);
		if (id !== this.#current?.lease) return;
		setText(
			this.#expiry,
			lease ? `in ${span(lease.remaining_ms / 1000)} (TTL ${span(lease.ttl_ms / 1000)})` : "with its lease",
		);
	}

	async #load({ onlyIfChanged = false } = {}) {
		const key = /** @type {string} */ (this.#key);
		this.hasFailed = false;
		try {
			const current = await read(key);
			if (key !== this.#key || this.#isEdited) return;
			// Another load may have shown this value in the meantime.
			if (onlyIfChanged && !this.hasFailed && current?.revision === this.#current?.revision) return;
			if (current?.lease !== this.#current?.lease) setText(this.#expiry, "with its lease");
			// The API cannot find the history of a deleted key, so the values that were shown are kept.
			[this.#earlier, this.#end] = current ? [[], ""] : [this.#versions(), this.#end];
			[this.#current, this.#chosen] = [current, null];
			void this.refreshLease();
			this.#draw();
			await this.#loadHistory(current && current.value.length < LARGE ? VERSIONS : 0);
		} catch (error) {
			if (key !== this.#key || this.#isEdited) return;
			this.hasFailed = !isDenied(error);
			fill(this.#host, ...this.#head(), h("div", { class: "hint", role: "alert" }, failure(error, "read this key")));
		}
	}

	/** Returns the values that have been read, newest first. */
	#versions() {
		return this.#current ? [this.#current, ...this.#earlier] : [...this.#earlier];
	}

	/** @param {number} count how many earlier values to fetch before the times */
	async #loadHistory(count) {
		const key = this.#key;
		const earlier = this.#earlier;
		const isObsolete = () => key !== this.#key || earlier !== this.#earlier;
		for (let left = count; left > 0 && key !== null && this.#end === ""; left -= 1) {
			const oldest = this.#versions().at(-1);
			if (!oldest) break;
			/** @type {Version | null} */
			let version = null;
			let end = "";
			if (oldest.version === 1) {
				end = `Created at revision ${number(oldest.revision)}.`;
			} else {
				try {
					version = await read(key, oldest.revision - 1);
				} catch (error) {
					const isCompacted = error instanceof Problem && error.status === 410;
					end = isCompacted ? "Older values have been compacted." : explain(error, "read older values");
				}
			}
			if (isObsolete() || oldest !== this.#versions().at(-1)) return;
			if (version) this.#earlier.push(version);
			this.#end = end;
		}
		await addTimes(this.#versions());
		if (isObsolete() || this.#isEdited) return;
		// Replacing the rest too would lose a click that has begun, the focus and the selected text.
		this.#host.querySelector(".history")?.replaceWith(this.#history(this.#shown()));
	}

	/** Returns the version whose value is shown. */
	#shown() {
		return this.#earlier.find(({ revision }) => revision === this.#chosen) ?? this.#current;
	}

	#head() {
		return [
			h("a", { href: route(this.#prefix), class: "back" }, "Back to the keys"),
			h("h2", {}, h("bdi", {}, display(this.#key ?? ""))),
		];
	}

	#draw() {
		const current = this.#current;
		const version = this.#shown();
		const missing = !current && h("p", { class: "hint" }, "This key does not exist or was deleted.");
		if (!version) {
			fill(this.#host, ...this.#head(), missing, this.#earlier.length > 0 && this.#history(null));
			return;
		}
		const text = toText(version.value);
		const isOld = version !== current;
		const end = text === null ? null : lineEnd(text);
		const edit = () => this.#edit({ text: text ?? "", end: end ?? "", expected: version.revision });
		const size = bytes(version.value.length);
		const json = text !== null && text.length <= SHOWN_MAX ? indented(text) : null;
		const shown = text === null ? hex(version.value) : ((this.#isRaw ? null : json) ?? text.slice(0, SHOWN_MAX));
		const toggle = () => {
			this.#isRaw = !this.#isRaw;
			this.#draw();
			byId("format").focus();
		};
		const buttons = h(
			"div",
			{ class: "buttons" },
			access.write && !isOld && end !== null && h("button", { type: "button", onclick: edit }, "Edit"),
			this.#canRestore(version) &&
				h("button", { type: "button", onclick: () => this.#askToRestore(version) }, "Restore this value"),
			json !== null &&
				json !== text &&
				h(
					"button",
					{ type: "button", id: "format", onclick: toggle },
					this.#isRaw ? "Show formatted" : "Show as stored",
				),
			h("button", { type: "button", onclick: () => this.#save(version.value) }, "Download"),
			access.write && !isOld && h("button", { type: "button", onclick: () => this.#askToDelete() }, "Delete"),
		);
		fill(
			this.#host,
			...this.#head(),
			missing,
			h(
				"dl",
				{ class: "facts" },
				fact("Revision", number(version.revision)),
				fact("Written", version.version === 1 ? "once" : `${number(version.version)} times`),
				fact("Size", text === null ? `${size}, binary` : json === null ? size : `${size}, JSON`),
				version.lease !== null && fact("Lease", version.lease),
				version.lease !== null && !isOld && fact("Expires", this.#expiry),
			),
			h("pre", { tabindex: 0, "aria-label": "Value" }, shown),
			text !== null && text.length > SHOWN_MAX && h("p", { class: "hint" }, "Download the value to see the rest."),
			buttons,
			this.#history(version),
		);
	}

	/** @param {Version | null} chosen */
	#history(chosen) {
		const rows = this.#versions().map((version) => {
			const text = toText(version.value.slice(0, 200)) ?? toText(version.value);
			const choose = () => {
				this.#chosen = version.revision;
				this.#draw();
				this.#host.querySelector(".history [aria-current]")?.parentElement?.querySelector("button")?.focus();
			};
			const isChosen = version === chosen;
			const restore = {
				type: "button",
				class: "restore",
				"aria-label": `Restore revision ${number(version.revision)}`,
				onclick: () => this.#askToRestore(version),
			};
			return h(
				"li",
				{},
				h(
					"button",
					{ type: "button", class: "version", onclick: choose, "aria-current": isChosen && "true" },
					h("span", { class: "figure" }, number(version.revision)),
					h("small", {}, timeOf(version)),
					h(
						"bdi",
						{},
						text === null
							? `${bytes(version.value.length)}, binary`
							: visible(text.slice(0, 200).replace(/\s+/g, " ")) || "empty",
					),
				),
				this.#canRestore(version) && h("button", restore, "Restore"),
			);
		});
		const older = () => void this.#loadHistory(VERSIONS);
		const obstacle = access.write && this.#earlier.map((version) => this.#obstacle(version)).find(Boolean);
		return h(
			"section",
			{ class: "history" },
			h("h3", {}, "History"),
			h("p", {}, h("small", {}, `Times are in the browser's time zone, ${ZONE}.`)),
			h("ol", {}, ...rows),
			obstacle && h("p", { class: "hint" }, obstacle),
			this.#end !== "" && h("p", { class: "hint" }, this.#end),
			this.#end === "" && h("button", { type: "button", onclick: older }, "Older values"),
		);
	}

	/**
	 * Returns why an earlier value must not be restored, or `null` if it may be.
	 *
	 * @param {Version} version
	 */
	#obstacle(version) {
		if (this.#current?.lease) return "No value can be restored while the key has a lease, because it may be a lock.";
		return version.lease ? "A value that had a lease cannot be restored, because the key may be a lock." : null;
	}

	/** @param {Version} version */
	#canRestore(version) {
		return access.write && version !== this.#current && this.#obstacle(version) === null;
	}

	/** @param {string} binary */
	#save(binary) {
		const href = URL.createObjectURL(new Blob([toBytes(binary)]));
		h("a", { href, download: display(this.#key ?? "").replaceAll("/", "-") }).click();
		URL.revokeObjectURL(href);
	}

	/** @param {Draft} draft */
	#edit(draft) {
		const key = /** @type {string} */ (this.#key);
		this.#isEdited = true;
		const write = async (/** @type {string} */ value) => {
			const put = {
				...field("key", key),
				...field("value", ofText(value.replaceAll("\n", draft.end))),
				keep_lease: true,
			};
			const condition = { mod: { ...field("key", key), op: "=", number: draft.expected } };
			if (await writeIf(condition, { put })) return this.#written();
			const other = await read(key);
			if (!other) throw new Error("Another client has deleted this key. Copy your text, and create the key again.");
			draft.expected = other.revision;
			const preview = visible((toText(other.value) ?? "binary data").slice(0, 80));
			throw new Error(`Another client has changed the value to: ${preview}\nSave again to overwrite it.`);
		};
		const keep = () => {
			draft.text = area.value;
			this.#drafts.set(key, draft);
		};
		const area = h("textarea", { id: "text", rows: 12, spellcheck: "false", "aria-label": "Value", oninput: keep });
		area.value = draft.text;
		fill(
			this.#host,
			...this.#head(),
			this.#form("Save", [area], () => write(area.value)),
		);
		area.focus();
	}

	/**
	 * Shows the form for a new key.
	 *
	 * @param {string} prefix
	 */
	create(prefix) {
		this.#prefix = prefix;
		// The form is open, and only the list beside it has changed.
		if (this.#key === null && this.#isEdited) return;
		this.#key = null;
		this.#isEdited = true;
		const keep = () => {
			this.#newKey = { name: name.value, text: area.value };
		};
		const name = h("input", { id: "name", required: true, autocomplete: "off", spellcheck: "false", oninput: keep });
		const area = h("textarea", { id: "text", rows: 8, spellcheck: "false", oninput: keep });
		name.value = this.#newKey?.name ?? toText(prefix) ?? "";
		area.value = this.#newKey?.text ?? "";
		const write = async () => {
			const key = ofText(name.value);
			const put = { key: name.value, value: area.value };
			if (!(await writeIf({ absent: { key: name.value } }, { put }))) {
				throw new Error("This key already exists. Choose it in the list to change it.");
			}
			this.#onWrite();
			this.#isEdited = false;
			this.#newKey = null;
			location.hash = route(this.#prefix, key);
		};
		const fields = [h("label", { for: "name" }, "Key"), name, h("label", { for: "text" }, "Value"), area];
		fill(
			this.#host,
			h("a", { href: route(prefix), class: "back" }, "Back to the keys"),
			h("h2", {}, "New key"),
			this.#form("Create", fields, write),
		);
		name.focus();
	}

	/**
	 * @param {string} action
	 * @param {HTMLElement[]} fields
	 * @param {() => Promise<void>} write
	 */
	#form(action, fields, write) {
		const submit = h("button", { type: "submit", class: "primary" }, action);
		const problem = h("div", { class: "problem", role: "alert" });
		const cancel = () => {
			if (this.#key === null) {
				this.#newKey = null;
				location.hash = route(this.#prefix);
			} else {
				this.#drafts.delete(this.#key);
				this.#isEdited = false;
				void this.#load();
			}
		};
		const onsubmit = async (/** @type {Event} */ event) => {
			event.preventDefault();
			submit.disabled = true;
			fill(problem);
			try {
				await write();
			} catch (error) {
				fill(problem, error instanceof Problem ? failure(error, `${action.toLowerCase()} this key`) : messageOf(error));
			}
			submit.disabled = false;
		};
		const onkeydown = (/** @type {KeyboardEvent} */ event) => {
			if (event.key === "Escape") cancel();
			if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
		};
		const form = h(
			"form",
			{ onsubmit, onkeydown },
			...fields,
			problem,
			h("div", { class: "buttons" }, submit, h("button", { type: "button", onclick: cancel }, "Cancel")),
		);
		return form;
	}

	async #written() {
		this.#drafts.delete(this.#key ?? "");
		this.#isEdited = false;
		this.#onWrite();
		await this.#load();
	}

	/** @param {Version} version */
	#askToRestore(version) {
		const key = field("key", /** @type {string} */ (this.#key));
		// Attaching a lease changes the key's revision, so this condition also protects a new lock.
		const condition = this.#current ? { mod: { ...key, op: "=", number: this.#current.revision } } : { absent: key };
		this.#isEdited = true;
		const restore = async () => {
			if (!(await writeIf(condition, { put: { ...key, value_base64: btoa(version.value) } }))) {
				throw new Error(
					"Another client has changed this key, so nothing was restored. Cancel to see its current value.",
				);
			}
			await this.#written();
		};
		const text = toText(version.value);
		const written = version.time instanceof Date ? `, from ${date(version.time)}` : "";
		const about = `revision ${number(version.revision)} (${bytes(version.value.length)}${written})`;
		const fields = [
			h("p", {}, `Restore the value of ${about}? It will be written as a new revision.`),
			h("pre", { tabindex: 0, "aria-label": "Value" }, text?.slice(0, SHOWN_MAX) ?? hex(version.value)),
		];
		fill(this.#host, ...this.#head(), this.#form("Restore", fields, restore));
		this.#host.querySelector("button")?.focus();
	}

	#askToDelete() {
		const key = /** @type {string} */ (this.#key);
		const current = /** @type {Version} */ (this.#current);
		this.#isEdited = true;
		const remove = async () => {
			const condition = { mod: { ...field("key", key), op: "=", number: current.revision } };
			if (!(await writeIf(condition, { del: field("key", key) }))) {
				throw new Error("Another client has changed this key. Cancel to see its current value.");
			}
			await this.#written();
		};
		const question = h("p", {}, "Delete this key and its value?");
		fill(this.#host, ...this.#head(), this.#form("Delete", [question], remove));
		this.#host.querySelector("button")?.focus();
	}
}

/** @param {Version} version */
function timeOf({ time }) {
	return time instanceof Date ? h("time", { datetime: time.toISOString() }, date(time)) : time;
}

/**
 * @param {string} name
 * @param {string | Node} value
 */
function fact(name, value) {
	return h("div", {}, h("dt", {}, name), h("dd", {}, value));
}
