// Tests the dashboard in a browser, against a real cluster. The last test kills the leader.

import { expect, type Page, test } from "@playwright/test";
import axe from "axe-core";
import { Cluster } from "./cluster.ts";

/** How long the dashboard may take to show a leader after its election, in milliseconds. */
const SHOWN_WITHIN = 500;

let cluster: Cluster;
let address: URL;

test.beforeAll(async () => {
  test.setTimeout(60_000);
  cluster = await Cluster.start();
  cluster.cli("put", "color", "green");
  address = await cluster.dashboard();
});

test.afterAll(async () => cluster?.stop());

/** Opens the dashboard. Any uncaught error or dialog fails the test. */
async function open(page: Page, hash = "", at = address) {
  page.on("pageerror", (error) => expect(error).toBeUndefined());
  page.on("dialog", (dialog) => expect(dialog.message()).toBeUndefined());
  await page.goto(at.href);
  await page.waitForURL(`${at.origin}/`);
  if (hash) await page.goto(`${at.origin}/${hash}`);
}

/** Returns the accessibility problems for low vision, phones, keyboards and screen readers. */
async function violations(page: Page): Promise<string[]> {
  const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  expect(overflow, "pixels to scroll sideways").toBeLessThanOrEqual(0);
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => (globalThis as unknown as { axe: typeof axe }).axe.run());
  return violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`);
}

const value = (page: Page) => page.getByRole("region", { name: "Value" });

test("the cluster is drawn with its leader, members and log", async ({ page }) => {
  const leader = await cluster.leader();
  await open(page);
  await expect(page.getByRole("heading", { level: 1 })).toHaveText(`${leader} is the leader`);
  await expect(page.getByText("Any one of n1, n2 and n3 can fail without stopping writes.")).toBeVisible();
  await expect(page.getByRole("img", { name: `${leader}: leader` })).toBeVisible();
  const members = page.getByRole("table", { name: "Members" }).getByRole("row");
  await expect(members).toHaveCount(4);
  await expect(members.nth(1)).toContainText(/n1.*good.*writes continue.*\d+\.\d+\.\d+.*MiB.*days/);
  await expect(page.getByRole("table", { name: "Latest log entries" }).getByText("put").first()).toBeVisible();
});

test("throughput and latency are those of the requests", async ({ page }) => {
  await open(page);
  await expect(page.locator("#write-rate")).not.toHaveText("–");
  cluster.cli("bench", "mixed", "--seconds", "2", "--warmup", "0s", "--clients", "8");
  await expect(page.locator("#write-latency")).toHaveText(/^[\d.]+ ms$/);
  await expect(page.locator("#read-latency")).toHaveText(/^[\d.]+ ms$/);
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
  await expect(page.getByRole("listitem").filter({ hasText: /\d(two|meanwhile|one)$/ })).toHaveCount(3);
  await page.getByRole("button", { name: "one" }).click();
  await expect(value(page).getByLabel("Value", { exact: true })).toHaveText("one");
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
  cluster.cli("bench", "put", "--seconds", "1", "--warmup", "0s", "--keys", "1000", "--prefix", "many/");
  await open(page, "#keys?prefix=many/");
  const rows = page.locator("#rows li");
  await expect(rows).toHaveCount(100);
  await page.getByRole("button", { name: "Show more" }).click();
  await expect(rows).toHaveCount(200);
  cluster.cli("put", "many/!first", "");
  await expect(rows.first()).toHaveText("!first");
});

test("a read-only dashboard offers no changes, and makes none", async ({ page }) => {
  const readOnly = await cluster.dashboard("--read-only");
  await open(page, "#keys?prefix=&key=color", readOnly);
  await expect(value(page).getByLabel("Value", { exact: true })).toHaveText("green");
  await expect(page.getByRole("button", { name: "Edit" })).toBeHidden();
  await expect(page.getByRole("link", { name: "New key" })).toBeHidden();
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
  });
}

test("a killed leader is replaced at once, and without a majority old values are shown", async ({ page }) => {
  // This node also serves the dashboard, so the proxy has to fail over to another node.
  const former = "n1";
  if ((await cluster.leader()) !== former) cluster.cli("leader", "transfer", former);
  await open(page);
  await expect(page.locator("#via")).toHaveText(former);
  const title = page.getByRole("heading", { level: 1 });
  await expect(title).toHaveText(`${former} is the leader`);
  const killed = Date.now();
  cluster.kill(former);
  let leader: string | undefined;
  await expect.poll(async () => (leader = await cluster.leader()), { intervals: [20] }).toBeDefined();
  const elected = Date.now();
  await expect(title).toHaveText(`${leader} is the leader`, { timeout: SHOWN_WITHIN });
  console.log(`elected after ${elected - killed} ms, shown after ${Date.now() - killed} ms`);
  await expect(page.getByText(`${former} is unavailable.`)).toBeVisible();
  await expect(page.getByRole("table", { name: "Members" }).getByText("No response")).toBeVisible();

  cluster.kill("n2");
  await expect(title).toHaveText("Writes have stopped");
  await page.getByRole("link", { name: "Keys" }).click();
  await page.getByRole("link", { name: "color" }).click();
  await expect(value(page).getByLabel("Value", { exact: true })).toHaveText("green");
  await expect(page.getByText("may be stale")).toBeVisible();
});
