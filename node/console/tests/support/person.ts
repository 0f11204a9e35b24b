// Helpers that simulate a user in the browser. They use only the keyboard, so the tests also cover keyboard access.
import { readFile } from "node:fs/promises";
import { expect, type Locator, type Page } from "@playwright/test";
import Papa from "papaparse";

/** Maximum number of Tab presses. It is larger than the number of controls on any page. */
const TABS_MAX = 200;

/** Presses Tab until the target has the focus. */
export async function tabTo(target: Locator) {
  await expect(target).toBeVisible();
  for (let tabs = 0; tabs < TABS_MAX; tabs += 1) {
    if (await target.evaluate((element) => element.matches(":focus"))) return;
    await target.page().keyboard.press("Tab");
  }
  throw new Error(`Tab does not reach ${target}`);
}

/** Follows a link, or presses a button. */
export async function press(target: Locator) {
  await tabTo(target);
  await target.page().keyboard.press("Enter");
}

/** Replaces the text of a field. */
export async function enter(field: Locator, text: string) {
  await tabTo(field);
  await field.page().keyboard.press("ControlOrMeta+a");
  await field.page().keyboard.insertText(text);
}

export const button = (within: Page | Locator, name: string | RegExp) =>
  within.getByRole("button", { name, exact: true });
export const link = (within: Page | Locator, name: string | RegExp) => within.getByRole("link", { name, exact: true });
export const card = (page: Page, name: string | RegExp) => page.getByRole("region", { name, exact: true });

/** Locates the value of the tile with the given label. */
export function tile(page: Page, label: string): Locator {
  return page.locator(".tile", { has: page.getByText(label, { exact: true }) }).locator("strong");
}

/** Opens a URL and logs in with an API key. */
export async function logIn(page: Page, url: string, key: string) {
  await page.goto(url);
  await enter(page.getByLabel("API key", { exact: true }), key);
  await page.keyboard.press("Enter");
  await expect(page.getByRole("banner")).toBeVisible();
}

/** Opens a page from the navigation. On a phone, it opens the menu first. */
export async function goTo(page: Page, name: string) {
  if (await button(page, "Menu").isVisible()) await press(button(page, "Menu"));
  await press(page.getByRole("navigation", { name: "Pages" }).getByRole("link", { name }));
  await expect(page.getByRole("heading", { level: 1, name })).toBeVisible();
}

/** Waits until the page has finished loading its data. */
export async function loaded(page: Page) {
  await expect(page.getByRole("heading", { level: 1 })).toBeVisible();
  await expect(page.getByRole("status").filter({ hasText: /^Loading$/ })).toHaveCount(0);
}

/** Presses a button that saves a file, and returns the file's text. */
export async function save(target: Locator): Promise<string> {
  const [download] = await Promise.all([target.page().waitForEvent("download"), press(target)]);
  return readFile(await download.path(), "utf8");
}

/** Exports the current search on the Decisions page as CSV, and returns the parsed rows. */
export async function exportRows(page: Page): Promise<Record<string, string>[]> {
  const text = await save(button(page, "Export CSV"));
  return Papa.parse<Record<string, string>>(text, { header: true, skipEmptyLines: true }).data;
}
