// Follows a cluster from its creation to the loss of all nodes, and tests what each state looks like.

import { expect, type Page, test } from "@playwright/test";
import { violations, visit } from "./browser.ts";
import { Cluster } from "./cluster.ts";

/** The parts of error chains that must appear only on request. */
const RAW = /os error|endpoint|unreachable:|127\.0\.0\.1:\d+:/;

let cluster: Cluster;
let address: URL;

test.beforeAll(async () => {
  cluster = await Cluster.start();
  address = await cluster.dashboard();
});

test.afterAll(async () => cluster?.stop());

const changes = (page: Page) => page.getByRole("list", { name: "Latest changes" }).getByRole("listitem");

const locks = (page: Page) => page.getByRole("table", { name: "Locks and elections" });

test("a new cluster is healthy, and its first election is not a failure", async ({ page }) => {
  // Whether a node sees the cluster before its first election depends on timing.
  await page.route("**/raft/history?after=0", async (route) => {
    const json = await (await route.fetch()).json();
    const message = "no leader is known: an election is under way";
    const time = json.events[0]?.time ?? Math.floor(Date.now() / 1000);
    json.events.unshift({ time, level: "failed", message }, { time, level: "ok", message: `resolved: ${message}` });
    await route.fulfill({ json });
  });
  await visit(page, address);
  const events = page.getByRole("list", { name: "Events of the last hour" });
  await expect(events).toContainText("is the leader in term");
  expect(await events.innerText()).not.toMatch(/Failed|Resolved/);
  await expect(page.getByText("No key has been written yet.")).toBeVisible();
  await page.unrouteAll({ behavior: "ignoreErrors" });
});

test("a healthy cluster states its fault tolerance", async ({ page }) => {
  await visit(page, address);
  await expect(page.locator("#summary")).toHaveText("The cluster tolerates the failure of any one node.");
});

test("the latest changes name their keys as text", async ({ page }) => {
  const markup = "<img src=x onerror=alert(1)>";
  for (const key of ["old", "old", "dir/a", "dir/b", "dir/c", markup]) cluster.cli("put", key, "value");
  await visit(page, address);
  await expect(changes(page).first()).toContainText(`created${markup}`);
  cluster.cli("del", "--prefix", "dir/", "--yes");
  await expect(changes(page).first()).toHaveText(/^\d\d:\d\d:\d\ddeleteddir\/aand 2 more/);
  await expect(changes(page)).toHaveCount(6);
  await expect(changes(page).last()).toContainText("updatedold");
  await changes(page).getByRole("link", { name: markup }).click();
  await expect(page.getByRole("heading", { name: markup })).toBeVisible();
});

test("the latest changes continue after a large value and after a compaction", async ({ page }) => {
  await visit(page, address);
  await page.evaluate(() => fetch("/v1/kv/large", { method: "PUT", body: "x".repeat(600_000) }).then(() => {}));
  const revision = cluster.cli("put", "small", "x").trim();
  await expect(changes(page).first()).toContainText("small");
  await expect(changes(page).nth(1)).toContainText("large");
  cluster.cli("compact", revision);
  cluster.cli("put", "later", "x");
  await page.reload();
  await expect(changes(page)).toHaveText([/later/]);
});

test("an error is a sentence, and its details stay open while the page refreshes", async ({ page }) => {
  let requests = 0;
  const json = { code: "unavailable", detail: "<b>outer</b>: inner (os error 5)" };
  await page.route("**/raft/settings", (route) => {
    requests += 1;
    return route.fulfill({ status: 503, json });
  });
  await visit(page, address, "#settings");
  await expect(page.getByText("cannot list the settings, because the cluster is busy or unavailable.")).toBeVisible();
  await expect(page.getByText(json.detail)).toBeHidden();
  await page.locator("#settings").getByText("Details").click();
  const before = requests;
  await expect.poll(() => requests).toBeGreaterThan(before + 1);
  await expect(page.getByText(json.detail)).toBeVisible();
});

test("a write without a response is not reported as failed", async ({ page }) => {
  cluster.cli("put", "unsure", "one");
  await visit(page, address, "#keys?prefix=&key=unsure");
  await page.route("**/v1/txn", (route) => route.abort());
  await page.getByRole("button", { name: "Edit" }).click();
  await page.getByRole("button", { name: "Save" }).click();
  await expect(page.getByRole("region", { name: "Value" }).getByRole("alert")).toContainText("may have applied it");
});

test("keys and sizes that could not be read appear when the cluster is back", async ({ page }) => {
  cluster.cli("put", "back/key", "here");
  await visit(page, address);
  for (const [hash, shown] of [
    ["#keys?prefix=back/&key=back/key", "here"],
    ["#sizes/back/", "In total: 1 key"],
  ]) {
    let failures = 0;
    await page.route(/v1\/(range|folders)/, (route) => {
      failures += 1;
      return route.fulfill({ status: 503, json: { detail: "busy" } });
    });
    await page.goto(`${address.origin}/${hash}`);
    await expect(page.getByRole("main").getByText("busy").first()).toBeVisible();
    // A retry fails too, so that the page has to keep retrying.
    const before = failures;
    await expect.poll(() => failures).toBeGreaterThan(before);
    await page.unrouteAll();
    await expect(page.getByRole("main").getByText(shown).first()).toBeVisible();
  }
});

test("a tab without the current secret asks for the new address", async ({ page }) => {
  await visit(page, address);
  await expect(page.locator("body")).toHaveAttribute("data-connection", "open");
  await page.context().clearCookies();
  await expect(page.locator("#trouble")).toContainText("open the new address");
});

test("the page says so if a lease has too many keys to reveal all its locks", async ({ page }) => {
  const lease = cluster.cli("lease", "grant", "1h").trim();
  for (let number = 0; number <= 20; number++) cluster.cli("put", `many/${number}`, "x", "--lease", lease);
  await visit(page, address, "#leases");
  const notice = page.getByText("Locks of leases with many keys may be missing.");
  await expect(notice).toBeVisible();
  cluster.cli("lease", "revoke", lease);
  await expect(notice).toBeHidden();
});

test("a lock is found among 5,000 leases, with few requests", async ({ page }) => {
  test.setTimeout(180_000);
  await visit(page, address, "#settings");
  await cluster.putLeased("session/user-", 5000);
  const unlock = cluster.background("lock", "worker");
  await expect.poll(() => cluster.cli("scan", "--prefix", "worker/")).toContain("worker/@");
  let requests = 0;
  page.on("request", (request) => {
    if (/v1\/leases\?after|limit=2000/.test(request.url())) requests += 1;
  });
  await page.getByRole("link", { name: "Leases" }).click();
  await expect(locks(page).getByRole("row", { name: "worker" })).toContainText("process");
  expect(requests, "fewer requests than there are pages of leases").toBeLessThan(50);
  // The search rests while the store does not change.
  await expect(async () => {
    requests = 0;
    await page.waitForTimeout(7000);
    expect(requests).toBe(0);
  }).toPass({ timeout: 60_000 });
  unlock();
  await expect(locks(page)).toBeHidden();
  await expect(page.getByText("Nobody holds a lock")).toBeVisible();
});

test("the leases reveal a lock if the user may not list all keys", async ({ page }) => {
  test.setTimeout(120_000);
  await cluster.putLeased("session/more", 150);
  cluster.cli("role", "add", "worker");
  for (const prefix of ["session/", "worker"]) cluster.cli("role", "grant", "worker", "read", "--prefix", prefix);
  cluster.cli("user", "add", "alice", "--role", "worker");
  const restricted = await cluster.dashboardOf("alice");
  const unlock = cluster.background("lock", "worker2");
  await visit(page, restricted, "#leases");
  await expect(locks(page)).toContainText("worker2", { timeout: 100_000 });
  unlock();
});

test("a user sees no key without permission, and is told why", async ({ page }) => {
  cluster.cli("put", "secret", "x");
  cluster.cli("user", "add", "bob");
  const restricted = await cluster.dashboardOf("bob");
  await visit(page, restricted);
  await expect(page.getByText("You do not have permission to watch all keys.")).toBeVisible();
  await page.getByRole("link", { name: "Keys" }).click();
  await expect(page.getByText("You do not have permission to list all keys. Enter a prefix")).toBeVisible();
  expect(await page.locator("body").textContent()).not.toContain("secret");
  expect(await violations(page)).toEqual([]);
  cluster.cli("user", "delete", "bob");
  await expect(page.getByText("The cluster does not accept your credentials.", { exact: true })).toBeVisible();
});

test("the loss of nodes is told in sentences, with the causes on request", async ({ page }) => {
  await visit(page, address);
  cluster.kill("n3");
  const problems = page.getByRole("list", { name: "Problems" });
  await expect(problems).toContainText("n3 does not respond");
  await expect(page.locator("#events")).toContainText("n3 does not respond");
  expect(await page.locator("body").innerText()).not.toMatch(RAW);
  const problem = problems.getByRole("listitem").filter({ hasText: "n3 does not respond" });
  await problem.getByText("Details").click();
  await expect(problem.locator("details p").getByText("n3")).toBeVisible();

  for (const node of ["n1", "n2"]) cluster.kill(node);
  const notice = page.locator("#notice");
  await expect(notice.getByText("No node responds.")).toBeVisible();
  await expect(page.getByRole("heading", { name: "Health is unknown" })).toBeVisible();
  expect(await violations(page)).toEqual([]);
  for (const name of ["Keys", "Leases", "Load", "Sizes", "Settings", "Cluster"]) {
    await page.getByRole("banner").getByRole("link", { name }).click();
    await expect(page.getByRole("main").locator(".failure").first()).toBeAttached();
    expect(await page.locator("body").innerText(), name).not.toMatch(RAW);
  }
  await notice.locator(".when-lost").getByText("Details").click();
  expect(await notice.innerText()).toMatch(RAW);
});
