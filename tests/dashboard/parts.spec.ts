// Tests the dashboard's calculations without a browser.

import { expect, test } from "@playwright/test";
import { parse } from "../../raftkv/src/api/http/dashboard/api.js";
import { followedThrough } from "../../raftkv/src/api/http/dashboard/health.js";
import { History } from "../../raftkv/src/api/http/dashboard/history.js";
import { indented } from "../../raftkv/src/api/http/dashboard/json.js";
import { after, display, escaped, unescaped } from "../../raftkv/src/api/http/dashboard/keys.js";
import { queueName, queueOf } from "../../raftkv/src/api/http/dashboard/locks.js";
import { headlineOf, noteworthy, summarize } from "../../raftkv/src/api/http/dashboard/messages.js";
import { sentence } from "../../raftkv/src/api/http/dashboard/text.js";

test("the history has no duplicates, shows its gaps, and ends after an hour", () => {
  const load = { rate: 1, p50: null, p99: null };
  const samples = (...times: number[]) => times.map((time) => ({ time, write: load, read: load }));
  const events = (...times: number[]) => times.map((time) => ({ time, level: "ok" as const, message: "" }));
  const history = new History();
  history.extend(history.after(), { samples: samples(100, 106, 112), events: events(101, 112) });
  // The second event at 112 happened after the first response.
  history.extend(history.after(), { samples: samples(106, 112, 200), events: events(112, 112) });
  expect(history.events).toEqual(events(101, 112, 112));
  expect(history.points()).toEqual([...samples(100, 106, 112), { time: 113 }, ...samples(200)]);
  history.extend(history.after(), { samples: samples(200, 3710), events: [] });
  expect([history.samples, history.events]).toEqual([samples(112, 200, 3710), events(112, 112)]);
});

test("each event appears once, although another node has recorded it at another time", () => {
  const load = { rate: 1, p50: null, p99: null };
  const samples = (...times: number[]) => times.map((time) => ({ time, write: load, read: load }));
  const event = (time: number, message: string) => ({ time, level: "ok" as const, message });
  const history = new History();
  const first = [event(100, "seen later"), event(106, "seen earlier")];
  history.extend(history.after(), { samples: samples(100, 106, 112), events: first });
  const second = [event(103, "seen later"), event(115, "seen later")];
  history.extend(history.after(), { samples: samples(103, 109, 115), events: second });
  expect(history.events).toEqual([...first, event(115, "seen later")]);
});

test("a continuous backup counts until a full backup is more than a minute newer", () => {
  const shown = (last_backup: number | null, backed_up_through?: number | null) =>
    followedThrough({ last_backup, backed_up_through });
  expect([shown(null, 100), shown(50, 100), shown(160, 100)]).toEqual([100, 100, 100]);
  expect([shown(161, 100), shown(50, null), shown(50), shown(null, null)]).toEqual([null, null, null, null]);
});

test("formatting JSON changes only white space", () => {
  expect(indented('{"2":9007199254740993,"1":[1.0,-1E400,{}],"1":"a, \\"{b}\\": \\u00e9\\\\"}')).toBe(`{
  "2": 9007199254740993,
  "1": [
    1.0,
    -1E400,
    {}
  ],
  "1": "a, \\"{b}\\": \\u00e9\\\\"
}`);
  const deep = "[".repeat(1000) + "]".repeat(1000);
  for (const text of ["", "12", "null", '"text"', "{a:1}", '{"a":1} {"a":2}', deep]) expect(indented(text)).toBeNull();
});

test("lease IDs keep all their digits, and values stay as they are", () => {
  const value = '{"lease":1}';
  const text = `{"value":${JSON.stringify(value)},"lease":9223372036854775807}`;
  expect(parse(text)).toEqual({ value, lease: "9223372036854775807" });
});

test("a queue has the keys of both kinds of clients in the order of their creation, and no other keys", () => {
  expect(queueName("a/b/7fffffffffffffff", "9223372036854775807")).toBe("a/b");
  const keys: [string, string | null, number][] = [
    ["job/@00000000000000ff", "255", 9],
    ["job/1a", "26", 7],
    ["job/1b", "26", 1],
    ["job/1c", null, 2],
    ["job/2/@00000000000000ff", "255", 3],
  ];
  const kvs = keys.map(([key, lease, create_revision]) => ({ key, lease, create_revision }));
  expect(queueOf("job", kvs).map(({ key }) => key)).toEqual(["job/1a", "job/@00000000000000ff"]);
});

test("a message is capitalized unless it begins with a name", () => {
  const messages = ["no leader", "n2 is the leader", "berlin is the leader", "raftkv-cli failed"];
  expect(messages.map((message) => sentence(message, ["berlin"]))).toEqual(["No leader", ...messages.slice(1)]);
});

test("the headline speaks of a further failure only after a failure", () => {
  const headline = "4 of 5 voters work: 1 more may fail before writes stop";
  const shown = (level: "ok" | "warning" | "degraded", working: number, voters: number, spare: number) =>
    headlineOf({ level, headline, voters, working, spare }, []).join(". ");
  expect(shown("ok", 5, 5, 2)).toBe("All 5 nodes are healthy. The cluster tolerates the failure of any 2 nodes.");
  expect(shown("warning", 3, 3, 1)).toBe("All 3 voters work. The cluster tolerates the failure of any one node.");
  expect(shown("ok", 1, 1, 0)).toMatch(/^The node is healthy. Three voters are needed/);
  expect(shown("ok", 2, 2, 0)).toMatch(/^Both nodes are healthy. Three voters are needed/);
  expect(shown("degraded", 4, 5, 1)).toBe("4 of 5 voters work. 1 more may fail before writes stop.");
});

test("a problem is one sentence, and its causes are details", () => {
  for (const [message, text, hasDetail] of [
    ["node 3 n3: unreachable: refused (endpoint h:1)", "n3 does not respond", true],
    ["resolved: node 3 n3: unreachable: refused (endpoint h:1)", "n3 responds again", false],
    ["node 2 b: it cannot write to its disk: I/O error: full", "b cannot write to its disk", true],
    ["resolved: node 2 b: its disk is slow: 300 ms", "Resolved: b’s disk is slow", true],
    ["node 2 b: it is not a voter", "b is not a voter", false],
    ["something new: with a cause", "Something new: with a cause", false],
  ] as const) {
    const summary = summarize(message, []);
    expect([summary.text, summary.detail !== null]).toEqual([text, hasDetail]);
  }
});

test("the start of a cluster is not a failure, but every later outage is", () => {
  const event = (time: number, message: string) => ({ time, level: "failed" as const, message });
  const noLeader = "no leader is known: an election is under way";
  const absent = (name: string) => `node 1 ${name}: unreachable: refused (endpoint h:1)`;
  const start = (time: number, term: number) => [
    event(100, noLeader),
    event(100, absent("late")),
    event(100, absent("never")),
    event(time, `n1 is the leader in term ${term}`),
    event(time, `resolved: ${noLeader}`),
    event(time + 2, `resolved: ${absent("late")}`),
  ];
  const kept = (events: History["events"], now: number) =>
    noteworthy(events, 99, now).map((shown) => events.indexOf(shown));
  expect(kept(start(102, 2), 900)).toEqual([2, 3]);
  // The members of a new cluster may be started minutes apart.
  expect(kept(start(400, 1), 900)).toEqual([2, 3]);
  expect(kept(start(400, 7), 900)).toEqual([0, 1, 2, 3, 5]);
  expect(kept([...start(102, 1), event(104, noLeader)], 105)).toEqual([2, 3, 6]);
  const waiting = (count: number) => `the cluster has no data and no leader yet: ${count} of 3 voters respond`;
  const empty = "node 1 n1: it is waiting for the other voters";
  const unanimous = [waiting(1), empty, `resolved: ${waiting(2)}`, `resolved: ${empty}`, "n1 is the leader in term 1"];
  const bootstrap = unanimous.map((message, at) => event(100 + 10 * at, message));
  expect(kept(bootstrap, 900)).toEqual([4]);
  // The votes of the first election may be split.
  expect(kept([...bootstrap.slice(0, 4), event(140, "n1 is the leader in term 2")], 900)).toEqual([4]);
  expect([101, 200].map((now) => kept([event(100, noLeader)], now))).toEqual([[], [0]]);
});

test("keys are bytes, and nothing in them is hidden", () => {
  const every = String.fromCharCode(...Array(256).keys());
  expect(unescaped(escaped(every))).toBe(every);
  expect(escaped("a/ü&b")).toBe("a/%fc%26b");
  expect(display("\xff\x00a")).toBe("\\xff\\x00a");
  expect(display("a\xe2\x80\xaeb\n")).toBe("a\\u{202e}b\\n");
  expect([after("a/"), after("a\xff"), after("\xff"), after("")]).toEqual(["a0", "b", null, null]);
});
