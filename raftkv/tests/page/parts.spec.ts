// Tests the dashboard's calculations without a browser.

import { expect, test } from "@playwright/test";
import { parse } from "../../src/api/http/dashboard/api.js";
import { followedThrough } from "../../src/api/http/dashboard/health.js";
import { History } from "../../src/api/http/dashboard/history.js";
import { indented } from "../../src/api/http/dashboard/json.js";
import { after, display, escaped, unescaped } from "../../src/api/http/dashboard/keys.js";
import { queueName, queueOf } from "../../src/api/http/dashboard/locks.js";
import { merged } from "../../src/api/http/dashboard/tables.js";
import { sentence } from "../../src/api/http/dashboard/text.js";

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
