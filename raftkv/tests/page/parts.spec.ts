// Tests the dashboard's calculations without a browser.

import { expect, test } from "@playwright/test";
import { Cluster, type Member } from "../../src/api/http/dashboard/cluster.js";
import { after, display, escaped, unescaped } from "../../src/api/http/dashboard/keys.js";
import { between, parse } from "../../src/api/http/dashboard/metrics.js";
import { merged } from "../../src/api/http/dashboard/tables.js";

/** Builds a cluster in which node 1 is the leader. */
function cluster(voters: number[], outgoing: number[], down: number[]): Cluster {
  const ids = [...new Set([...voters, ...outgoing])];
  const members = ids.map((id): Member => {
    const about = { id, name: `n${id}`, client_address: "", kind: "voter" };
    if (down.includes(id)) return { ...about, problem: "no answer" };
    return { ...about, problem: null, role: id === 1 ? "leader" : "follower", term: 1, commit: 7, log_last: 7 };
  });
  const cluster = new Cluster();
  cluster.onMembers({ cluster: "c", name: "n1", voters, voters_outgoing: outgoing }, members);
  return cluster;
}

test("it is told who can fail before writes stop", () => {
  const needed = (cluster: Cluster) => cluster.members.filter((member) => cluster.isNeeded(member)).map(({ id }) => id);
  expect(cluster([1, 2, 3], [], []).summary().text).toBe("Any one of n1, n2 and n3 can fail without stopping writes.");
  expect(cluster([1, 2, 3, 4, 5], [], []).spare()).toBe(2);
  const one = cluster([1, 2, 3], [], [3]);
  expect([one.spare(), needed(one)]).toEqual([0, [1, 2]]);
  expect(cluster([1, 2, 3], [], [2, 3]).summary().title).toBe("Writes have stopped");
  // During a membership change, both the old and the new voters need a majority.
  const changing = cluster([1, 4, 5], [1, 2, 3], [2]);
  expect([changing.spare(), needed(changing)]).toEqual([0, [1, 3]]);
});

test("latencies come from what has happened between two looks", () => {
  const metrics = (fast: number, slow: number) =>
    parse(`raftkv_node_info{version="0.1.0",cluster="c",node="n1"} 1
raftkv_log_write_seconds_count 999
raftkv_write_seconds_count ${fast + slow}
raftkv_write_seconds_bucket{le="0.001"} ${fast}
raftkv_write_seconds_bucket{le="0.1"} ${fast + slow}
raftkv_write_seconds_bucket{le="+Inf"} ${fast + slow}
`);
  const [before, now] = [metrics(5, 500), metrics(105, 500)].map((sample) => new Map([[sample.node, sample]]));
  expect(between(before, now, "write", 2)).toEqual({ rate: 50, p50: 0.0005, p99: 0.00099 });
  expect(between(before, now, "read", 2)).toEqual({ rate: 0, p50: null, p99: null });
  // A node that has restarted counts from zero.
  expect(between(now, before, "write", 2).rate).toBe(0);
});

test("what leases write hides no other entries", () => {
  const about = { term: 1, kind: "commands", bytes: 9 };
  const entry = (index: number, commands: Record<string, number>) => ({ ...about, index, commands });
  const both = { expire: 1, "keep lease alive": 2 };
  const entries: Record<string, number>[] = [{ expire: 1 }, both, { put: 1 }, { put: 1, expire: 1 }, { expire: 1 }];
  const rows = merged(entries.map((commands, index) => entry(9 - index, commands)));
  expect(rows.map(({ index }) => index)).toEqual([9, 7, 6, 5]);
  expect(rows[0]).toEqual({ ...entry(9, { expire: 2, "keep lease alive": 2 }), bytes: 18 });
});

test("keys are bytes, and nothing in them is hidden", () => {
  const every = String.fromCharCode(...Array(256).keys());
  expect(unescaped(escaped(every))).toBe(every);
  expect(escaped("a/ü&b")).toBe("a/%fc%26b");
  expect(display("\xff\x00a")).toBe("\\xff\\x00a");
  expect(display("a\xe2\x80\xaeb\n")).toBe("a\\u{202e}b\\n");
  expect([after("a/"), after("a\xff"), after("\xff"), after("")]).toEqual(["a0", "b", null, null]);
});
