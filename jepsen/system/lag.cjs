// lag.cjs pages MONITOR BROKER WORKDIR   looks at the lag monitor's page and a broker's as a person would.
// lag.cjs same MONITOR                   waits until it shows the same for both clusters. See `lag`.
const { chromium } = require('playwright-core');
const assert = require('node:assert/strict');
const path = require('node:path');

const [what, monitor, broker, work] = process.argv.slice(2);
// The one that was killed had committed as far as it happened to have come.
const lagOf = ({ group, total_lag }) => group === 'is-killed' ? 'some' : total_lag;
const EXPECTED = { 'keeps-up': 'OK', 'is-killed': 'Stopped', 'falls-behind': 'Falling behind', hangs: 'Stalled' };

async function open(browser, url, options) {
  const page = await browser.newPage(options);
  const wrong = [];
  page.on('pageerror', (error) => wrong.push(String(error)));
  page.on('console', (message) => { if (message.type() === 'error') wrong.push(message.text()); });
  page.on('request', (request) => { if (!request.url().startsWith(url) && !request.url().startsWith('data:')) wrong.push('asked for ' + request.url()); });
  await page.goto(url);
  await page.waitForSelector('body[data-ready="1"]', { timeout: 60_000 });
  return { page, wrong };
}

// What the page says of each group: `of` are the lines of one cluster.
const states = (page, of) => page.$$eval('#groups tr[data-group]', (rows, of) => Object.fromEntries(
  rows.filter((row) => row.innerText.includes(of)).map((row) => [row.dataset.group, row.dataset.state])), of);
const isNarrow = (page) => page.evaluate(() => document.documentElement.scrollWidth <= innerWidth);

async function same() {
  let differs;
  for (let i = 0; i < 60; i++) {
    const { groups } = await (await fetch(monitor + 'klamm/v1/groups')).json();
    const of = (cluster) => groups.filter((seen) => seen.cluster === cluster).map((seen) => ({ group: seen.group, worst: seen.worst, lag: lagOf(seen), partitions: seen.partitions }));
    differs = [of('klamm'), of('kafka')].map((all) => JSON.stringify(all.sort((a, b) => a.group < b.group ? -1 : 1)));
    if (differs[0] === differs[1] && Object.keys(EXPECTED).every((group) => differs[0].includes(group))) return console.log('klamm and Kafka show the same lag: ' + differs[0]);
    await new Promise((done) => setTimeout(done, 1000));
  }
  assert.equal(differs[0], differs[1]);
}

async function look(browser, url, name, of) {
  const wide = await open(browser, url, { viewport: { width: 1200, height: 800 } });
  // A slow machine commits in jerks, so that for a moment the slow one may seem to catch up.
  let seen;
  for (let i = 0; i < 60; i++) {
    seen = await states(wide.page, of);
    if (Object.keys(EXPECTED).every((group) => seen[group] === EXPECTED[group])) break;
    await new Promise((done) => setTimeout(done, 1000));
  }
  await wide.page.screenshot({ path: path.join(work, name + '.png'), fullPage: true });
  assert.deepEqual(seen, EXPECTED);
  await wide.page.click('#groups tr[data-group="is-killed"] .group button');
  await wide.page.waitForSelector('.parts td:has-text("words-0")');
  await wide.page.screenshot({ path: path.join(work, name + '-open.png'), fullPage: true });
  await wide.page.fill('#find', 'hang');
  assert.deepEqual(Object.keys(await states(wide.page, of)), ['hangs']);
  assert.deepEqual(wide.wrong, []);

  const phone = await open(browser, url, { viewport: { width: 390, height: 844 }, colorScheme: 'dark', hasTouch: true, isMobile: true });
  assert.ok(await isNarrow(phone.page), 'nothing is beyond the edge of a phone');
  await phone.page.screenshot({ path: path.join(work, name + '-phone.png'), fullPage: true });
  assert.deepEqual(phone.wrong, []);
}

async function pages() {
  const browser = await chromium.launch({ executablePath: '/usr/bin/chromium', args: ['--no-sandbox'] });
  try {
    await look(browser, monitor, 'monitor', 'klamm ·');
    const { page, wrong } = await open(browser, broker, {});
    assert.deepEqual(Object.keys(await states(page, '')).sort(), Object.keys(EXPECTED).sort());
    await page.screenshot({ path: path.join(work, 'broker.png'), fullPage: true });
    assert.deepEqual(wrong, []);
    console.log('the page shows who is well, slow, stuck and stopped');
  } finally {
    await browser.close();
  }
}

(what === 'same' ? same() : pages()).catch((error) => { console.error(error); process.exit(1); });
