// Opens the dashboard in Chromium as on a phone and on a desktop, and records what a page must never do.

import assert from 'node:assert/strict';
import { chromium } from 'playwright-core';
import { WAIT_MS_MAX } from './server.mjs';

/** A name for the loopback address that the page cannot recognize as one. No other name resolves. */
export const REMOTE_NAME = 'cache.test';

const PHONE = { viewport: { width: 390, height: 844 }, hasTouch: true, colorScheme: 'dark' };
export const DESKTOP = { viewport: { width: 1440, height: 900 }, colorScheme: 'light' };

export function launch() {
  const names = `--host-resolver-rules=MAP ${REMOTE_NAME} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1`;
  return chromium.launch({ executablePath: process.env.PINION_TEST_CHROMIUM, args: [names, '--disable-gpu'] });
}

/**
 * Opens a page at each width. Returns a function that runs a step on both, and then checks that nothing overflows and
 * that there has been no error, dialog or request to another origin.
 */
export async function openBoth(browser, url) {
  const faults = [];
  const pages = await Promise.all([PHONE, DESKTOP].map((device) => open(browser, url, device, faults)));
  return (step) => Promise.all(pages.map(async (page) => {
    await step(page);
    assert.deepEqual(await page.evaluate(overflowing), [], `overflow at ${page.viewportSize().width} px`);
    assert.deepEqual(faults, []);
  }));
}

/** Opens a page, and adds what it does wrong to `faults`. */
export async function open(browser, url, device, faults = []) {
  const page = await browser.newPage(device);
  page.setDefaultTimeout(WAIT_MS_MAX);
  page.on('pageerror', (error) => faults.push(error.stack));
  page.on('dialog', (dialog) => faults.push(`dialog: ${dialog.message()}`) && dialog.dismiss());
  page.on('request', (request) => request.url().startsWith(url) || faults.push(`request: ${request.url()}`));
  page.on('console', (message) => {
    // Chromium logs each refused login, and each request to a server that is down.
    const isApi = message.text().startsWith('Failed to load resource') && message.location().url.includes('/api/');
    if (!isApi && ['error', 'warning'].includes(message.type())) faults.push(message.text());
  });
  await page.goto(url);
  await page.locator('[data-verdict]').waitFor();
  return page;
}

/** Waits until a visible element that matches `selector` contains `text`, a string or a pattern. */
export async function sees(page, selector, text) {
  try {
    await page.locator(selector).filter({ hasText: text, visible: true }).first().waitFor();
  } catch (cause) {
    const found = await page.locator(selector).allTextContents();
    throw new Error(`${selector} does not show ${text}, but ${JSON.stringify(found)}`, { cause });
  }
}

export async function logIn(page, user, password) {
  await page.getByLabel('User').fill(user);
  await page.getByLabel('Password').fill(password);
  await page.keyboard.press('Enter');
}

/** Waits for the next `count` polls of the status. */
export async function polls(page, count) {
  for (let poll = 0; poll < count; poll++) await page.waitForResponse('**/api/status');
}

/** Runs in the page: the parts whose content is wider than they are. */
function overflowing() {
  const parts = [document.documentElement, ...document.querySelectorAll('.card')];
  return parts.filter((part) => part.scrollWidth > part.clientWidth).map((part) => part.textContent.slice(0, 80));
}
