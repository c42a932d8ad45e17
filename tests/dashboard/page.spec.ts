// Tests the dashboard in a browser, against a real cluster. The last test kills the leader.

import { expect, type Page, test } from "@playwright/test";
import { violations, visit } from "./browser.ts";
import { Cluster } from "./cluster.ts";

let cluster: Cluster;
let address: URL;

test.beforeAll(async () => {
  cluster = await Cluster.start();
  cluster.cli("put", "color", "green");
  address = await cluster.dashboard();
});

test.afterAll(async () => cluster?.stop());

const open = (page: Page, hash = "", at = address) => visit(page, at, hash);

const value = (page: Page) => page.getByRole("region", { name: "Value" });

const restoreButtons = (page: Page) => value(page).getByRole("button", { name: /^Restore/ });

const confirmation = (page: Page) => value(page).getByRole("button", { name: "Restore", exact: true });

const title = (page: Page) => page.getByRole("heading", { level: 1 });

/** Waits until the dashboard shows this level, with the headline and the problems that the node reports. */
async function expectVerdict(page: Page, level: string) {
  const plain = (text: string) => text.replaceAll("`", "").toLowerCase();
  await expect(async () => {
    const health = await page.evaluate(async () => (await fetch("/raft/health")).json());
    expect(health.level).toBe(level);
    const shown = plain(await page.locator(".lead").innerText()).replace(/\s+/g, " ");
    expect(shown).toMatch(new RegExp(`^${level === "ok" ? "healthy" : level} since .*\\d\\d:\\d\\d:\\d\\d, for \\d+`));
    if (level === "ok") expect(await title(page).innerText()).toBe(`All ${health.voters} nodes are healthy`);
    else expect(plain(await title(page).innerText())).toBe(plain(health.headline.split(": ")[0]));
    if (level !== "ok") for (const part of health.headline.split(": ")) expect(shown).toContain(plain(part));
    await expect(page.getByRole("list", { name: "Problems" }).getByRole("listitem")).toHaveCount(
      health.problems.length,
      { timeout: 100 },
    );
    for (const { next } of health.problems) if (next) expect(shown).toContain(`next: ${plain(next)}`);
  }).toPass({ timeout: 30_000, intervals: [250] });
}

test("the cluster is drawn with its verdict, leader, members and changes", async ({ page }) => {
  const leader = await cluster.leader();
  await open(page);
  await expectVerdict(page, "ok");
  await expect(page.locator("#backup")).toHaveText("none recorded");
  await expect(page.locator("#undo")).toHaveText(/^Undo reaches back to the first revision/);
  await expect(page.getByRole("img", { name: `${leader}: leader` })).toBeVisible();
  const members = page.getByRole("table", { name: "Members" }).getByRole("row");
  await expect(members).toHaveCount(4);
  await expect(members.nth(1)).toContainText(/n1.*good.*\d+\.\d+\.\d+.*days/);
  // The preallocated log is much larger than the only key.
  await expect(members.nth(1).locator('[data-label="Data"]')).toHaveText(/ (Ki)?B$|^\d\.\d MiB$/);
  await expect(members.nth(1).locator('[data-label="Log on disk"]')).toHaveText(/ MiB$/);
  await expect(page.getByRole("list", { name: "Latest changes" }).getByText("color")).toBeVisible();
});

test("the charts show the requests from before the dashboard was opened", async ({ page }) => {
  cluster.cli("bench", "mixed", "--seconds", "7", "--warmup", "0s", "--clients", "2");
  await open(page);
  const chart = page.locator("#latencies .u-over");
  // Move the pointer back in time until it is above the requests.
  let back = 0;
  await expect(async () => {
    const { width = 0 } = (await chart.boundingBox()) ?? {};
    back = (back + 10) % 200;
    await chart.hover({ position: { x: width - 1 - back, y: 20 } });
    expect(await page.locator("#write-latency").innerText()).toMatch(/^[\d.]+ m?s$/);
    expect(await page.locator("#read-latency").innerText()).toMatch(/^[\d.]+ m?s$/);
    expect(await page.locator("#write-rate").innerText()).toMatch(/[1-9]/);
  }).toPass({ timeout: 20_000, intervals: [100] });
});

test("JSON is shown formatted, and is edited as it is stored", async ({ page }) => {
  const stored = '{"id":9007199254740993,  "ratio":1.0}\r\n';
  cluster.cli("put", "json", stored);
  await open(page, "#keys?prefix=&key=json");
  const shown = () => value(page).getByLabel("Value", { exact: true }).textContent();
  await expect.poll(shown).toBe('{\n  "id": 9007199254740993,\n  "ratio": 1.0\n}');
  await page.getByRole("button", { name: "Show as stored" }).click();
  await expect.poll(shown).toBe(stored);
  await page.getByRole("button", { name: "Show formatted" }).click();
  await page.getByRole("button", { name: "Edit" }).click();
  await page.getByRole("button", { name: "Save" }).click();
  await expect(value(page).getByText("2 times")).toBeVisible();
  expect(cluster.cli("get", "json")).toBe(stored);
});

test("keys are counted by folder", async ({ page }) => {
  for (const key of ["a/1", "a/2", "b/1", "c"]) cluster.cli("put", `counted/${key}`, "");
  await open(page, "#keys?prefix=counted/");
  await expect(page.locator("#rows li")).toHaveText(["a/2 keys", "b/1 key", "c"]);
  await expect(page.locator("#total")).toHaveText("4 keys");
  cluster.cli("put", "counted/b/2", "");
  await expect(page.locator("#rows li")).toHaveText(["a/2 keys", "b/2 keys", "c"]);
});

test("a lease is shown with its keys and its remaining time, until it is revoked", async ({ page }) => {
  // JavaScript's numbers cannot represent this ID.
  const id = "9223372036854775805";
  cluster.cli("lease", "grant", "100s", "--id", id);
  for (const key of ["a", "b", "c", "d"]) cluster.cli("put", `leased/${key}`, "", "--lease", id);
  await open(page, "#leases");
  const row = page.getByRole("table", { name: "Leases" }).getByRole("row", { name: id });
  await expect(row).toContainText(/leased\/a.*and 1 more.*\d+ s of 100 s/);
  await expect(row.locator('[data-label="Key count"]')).toHaveText("4");
  const link = row.getByRole("link", { name: "leased/a" });
  await link.focus();
  await expect(row).not.toHaveText((await row.textContent()) ?? "");
  await expect(link).toBeFocused();
  await link.click();
  await expect(value(page).getByText(id)).toBeVisible();
  await expect(value(page).getByText(/^in \d+ s \(TTL 100 s\)$/)).toBeVisible();
  await page.getByRole("link", { name: "Leases" }).click();
  cluster.cli("lease", "revoke", id);
  await expect(row).toBeHidden();
});

test("the load names a caller, and the sizes lead from folder to folder", async ({ page }) => {
  cluster.cli("put", "sized/<b>/a", "12345");
  cluster.cli("put", "sized/b", "1");
  await open(page, "#load");
  await expect(page.getByRole("table", { name: "Callers of all nodes" })).toContainText("127.0.0.1");
  expect(await violations(page)).toEqual([]);

  await page.getByRole("link", { name: "Sizes" }).click();
  const folders = page.getByRole("table", { name: "Keys and bytes by folder" });
  await folders.getByRole("link", { name: "sized/" }).click();
  await expect(folders.getByRole("row", { name: "<b>/" })).toContainText(/1\s*16 B/);
  await expect(page.getByText("In total: 2 keys, 24 B.")).toBeVisible();
  expect(await violations(page)).toEqual([]);
  cluster.cli("del", "--prefix", "sized/", "--yes");
});

test("the settings are listed with their sources, and follow a change", async ({ page }) => {
  await open(page, "#settings");
  const row = page.getByRole("table", { name: "Settings of the cluster" }).getByRole("row", { name: "sessions_max" });
  await expect(row).toContainText(/10000\s*default\s*Maximum number of client sessions/);
  cluster.cli("settings", "set", "sessions_max", "20,000");
  await expect(row).toContainText(/20000\s*cluster/);
  cluster.cli("settings", "unset", "sessions_max");
  await expect(row).toContainText("default");
});

test("a lock is shown with its holder and its queue, also on a read-only dashboard", async ({ page }) => {
  await open(page, "#leases", await cluster.dashboard("--read-only"));
  const row = page.getByRole("table", { name: "Locks and elections" }).getByRole("row", { name: "jobs/<b>" });
  const [holder, waiting] = ["Holder", "Waiting"].map((label) => row.locator(`[data-label="${label}"]`));
  const unlock = cluster.background("lock", "jobs/<b>");
  await expect(holder).toHaveText(/@.*, process \d+, since/);
  await expect(waiting).toHaveText("nobody");
  const resign = cluster.background("elect", "jobs/<b>", "<img src=x onerror=alert(1)>");
  await expect(waiting).toHaveText("<img src=x onerror=alert(1)>");
  // An etcd client waits with such a key, which sorts before the others.
  cluster.cli("lease", "grant", "60s", "--id", "26");
  cluster.cli("put", "jobs/<b>/1a", "", "--lease", "26");
  await expect(waiting.getByRole("listitem")).toHaveText(["<img src=x onerror=alert(1)>", "lease 26"]);
  unlock();
  await expect(holder).toHaveText("<img src=x onerror=alert(1)>");
  resign();
  await expect(holder).toHaveText("lease 26");
  cluster.cli("lease", "revoke", "26");
  await expect(row).toBeHidden();
});

test("keys and values are text, never markup", async ({ page }) => {
  const markup = "<script>alert(1)</script>";
  cluster.cli("put", markup, "<img src=x onerror=alert(2)>");
  cluster.cli("put", "<script>", "plain");
  await open(page, "#keys");
  await page.getByRole("link", { name: "<script>", exact: true }).click();
  await expect(page.getByRole("heading", { name: "<script>", exact: true })).toBeVisible();
  await page.getByRole("link", { name: "<script>alert(1)</", exact: true }).click();
  await page.getByRole("link", { name: "script>", exact: true }).click();
  await expect(page.getByRole("heading", { name: markup })).toBeVisible();
  await expect(value(page).getByLabel("Value", { exact: true })).toHaveText("<img src=x onerror=alert(2)>");
  await expect(value(page).locator("img, script")).toHaveCount(0);
});

test("a value is changed, and its history stays", async ({ page }) => {
  cluster.cli("put", "config/mail", "one");
  await open(page, "#keys");
  await page.getByLabel("Key prefix").fill("config/");
  await page.getByRole("link", { name: "mail" }).click();
  await page.getByRole("button", { name: "Edit" }).click();
  const text = page.getByRole("textbox", { name: "Value" });
  await text.fill("two");
  cluster.cli("put", "config/mail", "meanwhile");
  await text.press("Control+Enter");
  await expect(page.getByRole("alert").getByText("to: meanwhile")).toBeVisible();
  expect(cluster.cli("get", "config/mail")).toBe("meanwhile");
  await page.getByRole("button", { name: "Save" }).click();
  await expect(page.getByRole("button", { name: "Edit" })).toBeVisible();
  expect(cluster.cli("get", "config/mail")).toBe("two");
  await expect(page.locator(".history bdi")).toHaveText(["two", "meanwhile", "one"]);
  await page.getByRole("button", { name: "one" }).click();
  await expect(value(page).getByLabel("Value", { exact: true })).toHaveText("one");
});

test("a click is not lost if the history of the value arrives during the click", async ({ page }) => {
  for (const text of ["one", "two"]) cluster.cli("put", "clicked", text);
  let release = () => {};
  const released = new Promise<void>((resolve) => {
    release = resolve;
  });
  await page.route("**/v1/times?*", (route) => released.then(() => route.continue()));
  await open(page, "#keys?prefix=&key=clicked");
  await page.getByRole("button", { name: "Edit" }).hover();
  await page.mouse.down();
  release();
  await expect(page.locator(".history time")).toHaveCount(2);
  await page.mouse.up();
  await expect(page.getByRole("textbox", { name: "Value" })).toHaveValue("two");
});

test.describe("in Kathmandu", () => {
  test.use({ timezoneId: "Asia/Kathmandu" });

  test("the history shows when each value was written, or that the time is unknown", async ({ page }) => {
    const before = Date.now();
    for (const text of ["one", "two"]) cluster.cli("put", "dated", text);
    await open(page, "#keys?prefix=&key=dated");
    await expect(value(page).getByText(/time zone, Asia\/Kath?mandu/)).toBeVisible();
    const times = page.locator(".history time");
    await expect(times).toHaveCount(2);
    for (const time of await times.all()) {
      const written = Date.parse((await time.getAttribute("datetime")) ?? "");
      expect(written).toBeGreaterThan(before - 1000);
      expect(written).toBeLessThan(Date.now() + 1000);
      const local = new Date(written + (5 * 60 + 45) * 60_000).toISOString().slice(11, 19);
      await expect(time).toContainText(`${local} GMT+5:45`);
    }
    for (const [response, text] of [
      [{ json: { times: [null, null] } }, "no time recorded"],
      [{ status: 503 }, "time unavailable"],
    ] as const) {
      await page.route("**/v1/times?*", (route) => route.fulfill(response));
      await page.reload();
      await expect(page.locator(".history li small")).toHaveText([text, text]);
    }
  });
});

test("a value is restored after a confirmation, and never over a newer value", async ({ page }) => {
  const markup = "<img src=x onerror=alert(1)>";
  for (const text of [markup, "bad"]) cluster.cli("put", "restored", text);
  await page.setViewportSize({ width: 360, height: 800 });
  await open(page, "#keys?prefix=&key=restored");
  await expect(restoreButtons(page)).toHaveCount(1);
  expect(await violations(page)).toEqual([]);
  await restoreButtons(page).click();
  await expect(value(page).getByLabel("Value", { exact: true })).toHaveText(markup);
  expect(cluster.cli("get", "restored")).toBe("bad");

  cluster.cli("put", "restored", "meanwhile");
  // Unlike saving an edit, a second attempt does not overwrite the newer value.
  for (let attempt = 0; attempt < 2; attempt += 1) {
    await confirmation(page).click();
    await expect(value(page).getByRole("alert")).toContainText("nothing was restored");
    expect(cluster.cli("get", "restored")).toBe("meanwhile");
  }
  await page.getByRole("button", { name: "Cancel" }).click();
  await expect(restoreButtons(page)).toHaveCount(2);
  await restoreButtons(page).last().click();
  await confirmation(page).click();
  await expect(page.locator(".history bdi")).toHaveText([markup, "meanwhile", "bad", markup]);
  expect(cluster.cli("get", "restored")).toBe(markup);
});

test("every byte is restored, also for a key that a URL's path cannot name", async ({ page }) => {
  const value_base64 = Buffer.from([...Array(256).keys()]).toString("base64");
  await open(page);
  const body = `{"then":[{"put":${JSON.stringify({ key: "..", value_base64 })}}]}`;
  const headers = { "content-type": "application/json" };
  await page.evaluate(async (init) => (await fetch("/v1/txn", init)).ok, { method: "POST", headers, body });
  cluster.cli("put", "..", "bad");
  await page.goto(`${address.origin}/#keys?prefix=&key=..`);
  await restoreButtons(page).click();
  await confirmation(page).click();
  await expect(value(page).getByText("3 times")).toBeVisible();
  const { kvs } = await page.evaluate(async () => (await fetch("/v1/range?key=..")).json());
  expect(kvs).toMatchObject([{ value_base64 }]);
});

test("a key that is deleted while it is open can be restored, unless it exists again", async ({ page }) => {
  cluster.cli("put", "deleted", "one");
  await open(page, "#keys?prefix=&key=deleted");
  await expect(page.locator(".history time")).toHaveCount(1);
  cluster.cli("del", "deleted");
  await restoreButtons(page).click();
  cluster.cli("put", "deleted", "two");
  await confirmation(page).click();
  await expect(value(page).getByRole("alert")).toContainText("nothing was restored");
  await page.getByRole("button", { name: "Cancel" }).click();
  await expect(page.locator(".history bdi")).toHaveText(["two"]);
  cluster.cli("del", "deleted");
  await restoreButtons(page).click();
  await confirmation(page).click();
  await expect(page.getByRole("button", { name: "Edit" })).toBeVisible();
  expect(cluster.cli("get", "deleted")).toBe("two");
  await page.goto(`${address.origin}/#keys?prefix=&key=never`);
  await expect(value(page).getByText("does not exist")).toBeVisible();
  await expect(restoreButtons(page)).toHaveCount(0);
});

test("locks are not restored", async ({ page }) => {
  cluster.cli("lease", "grant", "60s", "--id", "59");
  cluster.cli("put", "held", "free");
  cluster.cli("put", "held", "leased", "--lease", "59");
  await open(page, "#keys?prefix=&key=held");
  await expect(value(page).getByText("while the key has a lease")).toBeVisible();
  await page.getByRole("button", { name: "free" }).click();
  await expect(restoreButtons(page)).toHaveCount(0);
  cluster.cli("put", "held", "released");
  await expect(value(page).getByText("A value that had a lease")).toBeVisible();
  await expect(page.locator(".history li").filter({ hasText: "Restore" })).toHaveText([/free/]);
  cluster.cli("lease", "revoke", "59");
});

test("a continuous backup is shown with the age of its newest change", async ({ page }) => {
  await open(page);
  const health = await page.evaluate(async () => (await fetch("/raft/health")).json());
  const now = Math.floor(Date.now() / 1000);
  const json = { ...health, last_backup: now - 7200, backed_up_through: now - 300 };
  await page.route("**/raft/health", (route) => route.fulfill({ json }));
  await expect(page.locator("#backup-label")).toHaveText("Changes backed up until");
  await expect(page.locator("#backup")).toHaveText("5 min ago");
});

test("a text that is not saved stays while one looks at other keys", async ({ page }) => {
  cluster.cli("put", "draft/a", "one");
  cluster.cli("put", "draft/b", "other");
  await open(page, "#keys?prefix=draft/&key=draft/a");
  await page.getByRole("button", { name: "Edit" }).click();
  const text = page.getByRole("textbox", { name: "Value" });
  await text.fill("two");
  const search = page.getByLabel("Key prefix");
  await search.fill("draft/b");
  await expect(page.locator("#rows li")).toHaveCount(1);
  await expect(text).toHaveValue("two");
  await page.getByRole("link", { name: "b", exact: true }).click();
  await expect(value(page).getByLabel("Value", { exact: true })).toHaveText("other");
  await search.fill("draft/");
  await page.getByRole("link", { name: "a", exact: true }).click();
  await expect(text).toHaveValue("two");
  await page.getByRole("button", { name: "Save" }).click();
  await expect(page.getByRole("button", { name: "Edit" })).toBeVisible();
  expect(cluster.cli("get", "draft/a")).toBe("two");
});

test("many keys are shown in parts, and a new one appears by itself", async ({ page }) => {
  await open(page);
  const paths = Array.from({ length: 250 }, (_, number) => `/v1/kv/many/${number}`);
  await page.evaluate((all) => Promise.all(all.map(async (path) => (await fetch(path, { method: "PUT" })).ok)), paths);
  await page.goto(`${address.origin}/#keys?prefix=many/`);
  const rows = page.locator("#rows li");
  await expect(rows).toHaveCount(100);
  await page.getByRole("button", { name: "Show more" }).click();
  await expect(rows).toHaveCount(200);
  cluster.cli("put", "many/!first", "");
  await expect(rows.first()).toHaveText("!first");
});

test("a read-only dashboard offers no changes, and makes none", async ({ page }) => {
  const readOnly = await cluster.dashboard("--read-only");
  cluster.cli("put", "color", "green");
  await open(page, "#keys?prefix=&key=color", readOnly);
  await expect(value(page).getByLabel("Value", { exact: true })).toHaveText("green");
  await expect(page.getByRole("button", { name: "Edit" })).toBeHidden();
  await expect(page.getByRole("link", { name: "New key" })).toBeHidden();
  await expect(page.locator(".history time")).toHaveCount(2);
  await expect(restoreButtons(page)).toHaveCount(0);
  const status = await page.evaluate(async () => (await fetch("/v1/kv/color", { method: "PUT", body: "red" })).status);
  expect(status).toBe(403);
  expect(cluster.cli("get", "color")).toBe("green");
});

test("a wrong host name is refused, and nothing changes", async ({ page }) => {
  await open(page);
  const rebound = new URL(address);
  rebound.hostname = "rebound.example";
  const response = await page.goto(rebound.href);
  expect(response?.status()).toBe(403);
  await expect(page.getByText("opened under a wrong host name")).toBeVisible();
  const status = await page.evaluate(async () => (await fetch("/v1/kv/color", { method: "PUT", body: "red" })).status);
  expect(status).toBe(403);
  expect(cluster.cli("get", "color")).toBe("green");
});

test("others have no way in", async ({ page, browser }) => {
  expect((await page.goto(address.origin))?.status()).toBe(401);
  await expect(page.getByText("Open the address that `raftkv-cli dashboard` has printed")).toBeVisible();
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  const direct = await context.newPage();
  await direct.goto(cluster.api);
  await expect(direct.getByRole("heading", { name: "The dashboard needs your certificate" })).toBeVisible();
  await expect(direct.locator("pre")).toHaveText("raftkv-cli dashboard");
  await context.close();
});

for (const [colorScheme, width] of [
  ["light", 1280],
  ["dark", 360],
] as const) {
  test(`everyone can use it: ${colorScheme}, ${width} pixels`, async ({ page }) => {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 800 });
    await open(page);
    await expect(page.locator("#members tr")).toHaveCount(3);
    expect(await violations(page)).toEqual([]);
    await page.goto(`${address.origin}/#keys?prefix=&key=color`);
    await expect(value(page).getByLabel("Value", { exact: true })).toHaveText("green");
    expect(await violations(page)).toEqual([]);
    const unlock = cluster.background("lock", `accessible/${"long".repeat(20)}/${width}`);
    await page.getByRole("link", { name: "Leases" }).click();
    await expect(page.getByRole("table", { name: "Locks and elections" })).toContainText(`long/${width}`);
    expect(await violations(page)).toEqual([]);
    unlock();
  });
}

test("each failure changes the verdict, stays in the history, and leaves old values readable", async ({ page }) => {
  test.setTimeout(120_000);
  // This node also serves the dashboard, so the proxy has to fail over to another node.
  const former = "n1";
  if ((await cluster.leader()) !== former) cluster.cli("leader", "transfer", former);
  await open(page);
  await expect(page.locator("#via")).toHaveText(former);
  await expect(page.locator("#leader")).toHaveText(former);
  await expectVerdict(page, "ok");
  const colour = () => title(page).evaluate((element) => getComputedStyle(element).color);
  const colours = [await colour()];
  // The polls get outdated responses, so only the event stream can announce the next leader.
  const json = await page.evaluate(async () => (await fetch("/raft/members")).json());
  await page.route("**/raft/members", (route) => route.fulfill({ json }));
  cluster.kill(former);
  await expect(page.locator("#leader")).toHaveText(/^n[23]$/);
  await page.unrouteAll({ behavior: "wait" });
  await expectVerdict(page, "degraded");
  await expect(title(page)).toContainText("2 of 3 voters work");
  await expect(page.getByRole("list", { name: "Problems" })).toContainText(former);
  colours.push(await colour());
  await expect(page.getByRole("table", { name: "Members" }).getByText("No response")).toBeVisible();

  // Somebody who opens the dashboard only now sees what has happened.
  await page.reload();
  const events = page.getByRole("list", { name: "Events of the last hour" });
  await expect(events).toContainText(`${await cluster.leader()} is the leader in term`);
  await expect(events).toContainText(new RegExp(`Degraded .*${former}`));
  expect(await violations(page)).toEqual([]);

  cluster.kill("n2");
  await expectVerdict(page, "failed");
  colours.push(await colour());
  expect(new Set(colours).size).toBe(3);
  expect(await violations(page)).toEqual([]);
  await page.getByRole("link", { name: "Keys" }).click();
  await page.getByRole("link", { name: "color" }).click();
  await expect(value(page).getByLabel("Value", { exact: true })).toHaveText("green");
  await expect(page.locator("#keys").getByText("may be stale")).toBeVisible();
  await expect(page.locator(".history time").first()).toBeVisible();
  await expect(page.getByRole("banner")).toContainText("Failed");
});
