// What all tests do with a page.

import { expect, type Page } from "@playwright/test";
import axe from "axe-core";

/** Opens a dashboard. Any uncaught error or dialog fails the test. */
export async function visit(page: Page, address: URL, hash = "") {
  page.on("pageerror", (error) => expect(error).toBeUndefined());
  page.on("dialog", (dialog) => expect(dialog.message()).toBeUndefined());
  await page.goto(address.href);
  await page.waitForURL(`${address.origin}/`);
  if (hash) await page.goto(`${address.origin}/${hash}`);
}

/** Returns the accessibility problems for low vision, phones, keyboards and screen readers. */
export async function violations(page: Page): Promise<string[]> {
  const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  expect(overflow, "pixels to scroll sideways").toBeLessThanOrEqual(0);
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => (globalThis as unknown as { axe: typeof axe }).axe.run());
  return violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`);
}
