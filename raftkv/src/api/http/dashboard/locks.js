// Finds locks and elections, which are both queues of keys with leases. Draws nothing.
//
// raftkv's clients wait with the key `NAME/@LEASE`, and etcd's clients with `NAME/LEASE`, where
// `LEASE` is the ID of the key's own lease in hexadecimal. The key that was created first holds the
// lock or leads the election, and its value describes the holder.

import { fromField } from "./keys.js";

/**
 * A key in a queue. `created` is the fencing token.
 *
 * @typedef {{ key: string, lease: string, created: number, revision: number }} QueueEntry
 */

/**
 * Returns the name of the queue in which a key waits, or `null` for any other key.
 *
 * @param {string} key
 * @param {string} lease the ID of the key's lease, in decimal
 */
export function queueName(key, lease) {
	const hex = BigInt(lease).toString(16);
	const ending = [`/@${hex.padStart(16, "0")}`, `/${hex}`].find((ending) => key.endsWith(ending));
	return ending === undefined ? null : key.slice(0, -ending.length);
}

/**
 * Returns the entries of a queue, the holder first.
 *
 * @param {string} name
 * @param {Record<string, any>[]} kvs the keys under the name, which may include other data
 * @returns {QueueEntry[]}
 */
export function queueOf(name, kvs) {
	return kvs
		.map((kv) => ({
			key: fromField("key", kv),
			lease: kv.lease,
			created: kv.create_revision,
			revision: kv.mod_revision,
		}))
		.filter(({ key, lease }) => lease !== null && queueName(key, lease) === name)
		.sort((a, b) => a.created - b.created);
}
