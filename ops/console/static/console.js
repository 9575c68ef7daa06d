// Every page works without this script. It adds the live overview, the progress of bulk actions, comfort for check boxes, and shortcuts.
// It never turns text into markup: it only takes nodes from pages that the server has made.
"use strict";

const byID = (id) => document.getElementById(id);

const requestTimeout = 30000;

// refusals are the statuses with which the console, or what stands before it, asks for a login. 419 and 440 are those of frameworks.
const refusals = [401, 403, 419, 440];

// send returns the finished request. Its status is 0 if there is no answer that this page may read.
function send(url, form) {
  return new Promise((resolve) => {
    const request = new XMLHttpRequest();
    request.open(form ? "POST" : "GET", url);
    request.responseType = "document";
    request.timeout = requestTimeout;
    request.onloadend = () => resolve(request);
    request.send(form);
  });
}

// leadsToLogin tells a login page on another origin from an outage. To send, both look the same, because it follows redirects and the
// browser blocks that one. The console itself never redirects a request for a file.
async function leadsToLogin() {
  try {
    const answer = await fetch("?file=icon.svg", { redirect: "manual", cache: "no-store", signal: AbortSignal.timeout(requestTimeout) });
    return answer.type === "opaqueredirect" || refusals.includes(answer.status);
  } catch {
    return false;
  }
}

// load asks for a page of the console. The result has it as page, or else says whether the login has ended.
async function load(url, form) {
  const { status, response, responseURL } = await send(url, form);
  if (status === 0) return { isSignedOut: await leadsToLogin() };
  if (refusals.includes(status)) return { isSignedOut: true };
  if (response?.body?.id === "console" && response.getElementById("menu")) return { page: response, ok: status === 200 };
  const wasRedirected = responseURL !== new URL(url, location.href).href.split("#")[0];
  return { isSignedOut: status < 300 || (wasRedirected && status < 500) };
}

// morph makes a node like another one. What is equal stays, and with it the focus and the selection.
function morph(node, wanted) {
  if (node.nodeName !== wanted.nodeName || node.dataset?.key !== wanted.dataset?.key) {
    node.replaceWith(wanted);
    return;
  }
  if (node.nodeType !== Node.ELEMENT_NODE) {
    if (node.nodeValue !== wanted.nodeValue) node.nodeValue = wanted.nodeValue;
    return;
  }
  for (const name of node.getAttributeNames()) {
    if (!wanted.hasAttribute(name) && name !== "open") node.removeAttribute(name); // an error stays unfolded
  }
  for (const { name, value } of wanted.attributes) {
    if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }
  const children = [...node.childNodes];
  const wantedChildren = [...wanted.childNodes];
  wantedChildren.forEach((child, i) => (i < children.length ? morph(children[i], child) : node.append(child)));
  children.slice(wantedChildren.length).forEach((child) => child.remove());
}

// Charts. A sample is a time of the store and the counts that a page has shown then. Nothing else is drawn:
// a line begins with the first sample, and has a gap where there are none.

const pollInterval = 2000;
const maxGap = 20000;
const spans = [30000, 60000, 120000, 300000, 600000];
const storageKey = "countersign/2" + location.pathname; // the number changes with the columns of a sample
const tones = ["busy", "good", "bad", "warning"]; // of the backlog, running, stuck and failing

function restoreSamples() {
  try {
    return new Map(JSON.parse(sessionStorage.getItem(storageKey)));
  } catch {
    return new Map(); // the browser can forbid storage
  }
}

function addSamples(samples, overview) {
  const now = Number(overview.dataset.now);
  for (const chart of overview.querySelectorAll("[data-chart]")) {
    const earlier = (samples.get(chart.dataset.chart) ?? []).filter(([time]) => time < now);
    samples.set(chart.dataset.chart, [...earlier, [now, ...chart.dataset.values.split(" ").map(Number)]]);
  }
  for (const [key, all] of samples) {
    const recent = all.filter(([time]) => time >= now - spans.at(-1));
    if (recent.length > 0) samples.set(key, recent);
    else samples.delete(key);
  }
  try {
    sessionStorage.setItem(storageKey, JSON.stringify([...samples]));
  } catch {
    // Then the charts begin again on the next page.
  }
}

function addShape(parent, name, attributes, text = "") {
  const shape = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) shape.setAttribute(key, value);
  shape.textContent = text;
  return parent.appendChild(shape);
}

// roundUp returns an even number at or above n that looks good on an axis.
function roundUp(n) {
  const power = 10 ** Math.floor(Math.log10(Math.max(n, 1)));
  return [2, 4, 6, 8, 10].map((step) => step * power).find((top) => top >= n);
}

function splitAtGaps(samples) {
  const runs = [];
  samples.forEach((sample, i) => {
    if (i === 0 || sample[0] - samples[i - 1][0] > maxGap) runs.push([]);
    runs.at(-1).push(sample);
  });
  return runs;
}

function drawChart(chart, samples, now, span) {
  const hasAxes = chart.classList.contains("chart");
  const left = hasAxes ? 44 : 0;
  const right = chart.clientWidth - 3;
  const top = 4;
  const bottom = chart.clientHeight - (hasAxes ? 20 : 2);
  const highest = roundUp(Math.max(...samples.flatMap((sample) => sample.slice(1))));
  const x = (time) => right - ((now - time) / span) * (right - left);
  const y = (value) => bottom - (value / highest) * (bottom - top);

  chart.replaceChildren();
  const svg = addShape(chart, "svg", { role: "img", "aria-label": `${samples.length} samples, on a scale from 0 to ${highest}` });
  for (const value of hasAxes ? [0, highest / 2, highest] : [0]) {
    addShape(svg, "line", { x1: left, x2: right, y1: y(value), y2: y(value) });
    if (hasAxes) addShape(svg, "text", { x: left - 8, y: y(value) + 4, "text-anchor": "end" }, value.toLocaleString("en"));
  }
  if (hasAxes) {
    const labelY = bottom + 17;
    addShape(svg, "text", { x: left, y: labelY }, span < 60000 ? `${span / 1000} s ago` : `${span / 60000} min ago`);
    addShape(svg, "text", { x: (left + right) / 2, y: labelY, "text-anchor": "middle" }, "measured by this page");
    addShape(svg, "text", { x: right, y: labelY, "text-anchor": "end" }, "now");
  }
  for (let column = samples[0].length - 1; column > 0; column--) {
    const series = addShape(svg, "g", { class: tones[column - 1] });
    for (const run of splitAtGaps(samples)) {
      const line = "M" + run.map((sample) => `${x(sample[0]).toFixed(1)} ${y(sample[column]).toFixed(1)}`).join("L");
      const last = run.at(-1);
      if (column === 1) addShape(series, "path", { class: "area", d: `${line}V${bottom}H${x(run[0][0])}Z` });
      addShape(series, "path", { d: line });
      addShape(series, "circle", { cx: x(last[0]), cy: y(last[column]), r: 2.5 });
    }
  }
}

function drawCharts(samples, overview) {
  const now = Number(overview.dataset.now);
  const charts = [...overview.querySelectorAll("[data-chart]")];
  const first = Math.min(...charts.map((chart) => samples.get(chart.dataset.chart)[0][0]));
  const span = spans.find((span) => span >= now - first) ?? spans.at(-1);
  for (const chart of charts) drawChart(chart, samples.get(chart.dataset.chart), now, span);
}

async function keepLive(overview) {
  const toggle = byID("live");
  const samples = restoreSamples();
  let isLive = true;
  toggle.hidden = false;
  toggle.addEventListener("click", () => {
    isLive = !isLive;
    toggle.setAttribute("aria-pressed", isLive);
    toggle.textContent = isLive ? "Live" : "Not live";
  });
  addEventListener("resize", () => drawCharts(samples, overview));
  addSamples(samples, overview);
  drawCharts(samples, overview);

  for (let took = 0; ; ) {
    await new Promise((resolve) => setTimeout(resolve, Math.max(pollInterval, 4 * took))); // a slow database gets more rest
    if (!isLive || document.hidden) continue;
    const start = performance.now();
    const answer = await load(location.href);
    took = Math.min(performance.now() - start, maxGap / 6);
    const fresh = answer.ok && answer.page.getElementById("overview");
    byID("signed-out").hidden = !answer.isSignedOut;
    byID("stale").hidden = Boolean(fresh || answer.isSignedOut);
    overview.classList.toggle("is-stale", !fresh);
    if (fresh) {
      morph(overview, fresh);
      morph(byID("menu"), answer.page.getElementById("menu"));
      addSamples(samples, overview);
      drawCharts(samples, overview);
    }
  }
}

// Bulk actions. The script presses "Continue" for the operator, in small steps.

const bulkStep = 200;

function showProgress(main) {
  let isStopped = false;
  const setRunning = (isRunning) => {
    if (!byID("go")) return;
    byID("go").disabled = isRunning;
    byID("stop").hidden = !isRunning;
  };
  main.addEventListener("click", (event) => {
    if (event.target.id === "stop") isStopped = true;
  });
  main.addEventListener("submit", async (event) => {
    if (event.target.id !== "bulk") return;
    event.preventDefault();
    isStopped = false;
    do {
      const form = byID("bulk");
      const fields = new URLSearchParams(new FormData(form));
      fields.set("step", bulkStep);
      byID("interrupted").hidden = true;
      byID("bulk-signed-out").hidden = true;
      setRunning(true);
      const answer = await load(form.getAttribute("action"), fields);
      const fresh = answer.page?.getElementById("main");
      if (!fresh) { // the form stays, so the operator can go on with it
        byID(answer.isSignedOut ? "bulk-signed-out" : "interrupted").hidden = false;
        break;
      }
      const hadFocus = document.activeElement.id === "stop";
      main.replaceChildren(...fresh.childNodes);
      setRunning(true);
      (hadFocus && byID("stop") ? byID("stop") : main).focus({ preventScroll: true });
      if (!answer.ok) break;
    } while (byID("go") && !isStopped);
    setRunning(false);
  });
}

// Check boxes. Without the script, the box in the heading sends all records of the page. With it, that box ticks the others.

function addSelection(form) {
  const all = byID("pick-all");
  const boxes = [...form.querySelectorAll("tbody [name=pick]")];
  let last = null;
  const update = () => {
    const count = boxes.filter((box) => box.checked).length;
    all.checked = count === boxes.length;
    all.indeterminate = count > 0 && !all.checked;
    byID("picked").textContent = count > 0 ? `${count} selected. Press “a” to reach the buttons.` : "0 selected";
    for (const button of form.querySelectorAll("button[name=action]")) button.disabled = count === 0;
  };
  all.removeAttribute("name");
  all.addEventListener("change", () => {
    for (const box of boxes) box.checked = all.checked;
    update();
  });
  boxes.forEach((box, i) => {
    box.addEventListener("click", (event) => {
      if (event.shiftKey && last !== null) {
        for (const between of boxes.slice(Math.min(last, i), Math.max(last, i) + 1)) between.checked = box.checked;
      }
      last = i;
      update();
    });
  });
  update();
}

// Shortcuts. None of them changes anything.

function focusRow(step) {
  const target = "a:not(.narrow), summary"; // a link that only narrows a filter does not stand for its row
  const rows = [...document.querySelectorAll("[data-row]")].filter((row) => row.querySelector(target));
  const current = rows.findIndex((row) => row.contains(document.activeElement));
  rows[current < 0 ? 0 : current + step]?.querySelector(target).focus();
}

function pickRow() {
  document.activeElement.closest("[data-row]")?.querySelector("[name=pick]")?.click();
}

function focusActions() {
  document.querySelector(".picked button:enabled")?.focus();
}

function addShortcuts() {
  const showKeys = () => byID("keys").showModal();
  const actions = new Map([["/", () => byID("search").select()], ["j", () => focusRow(1)], ["k", () => focusRow(-1)], ["x", pickRow], ["a", focusActions], ["?", showKeys]]);
  let previous = "";
  byID("show-keys").hidden = false;
  byID("show-keys").addEventListener("click", showKeys);
  addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("input:not([type=checkbox]), select, textarea, dialog[open]")) return; // a closed dialog keeps the focus for a moment
    const link = previous === "g" && [...document.querySelectorAll("[data-shortcut]")].find((a) => a.dataset.shortcut === event.key);
    const action = link ? () => link.click() : actions.get(event.key);
    previous = event.key;
    if (action) {
      event.preventDefault();
      action();
    }
  });
}

document.documentElement.classList.add("has-script");
document.querySelector(".side [aria-current]")?.scrollIntoView({ block: "nearest", inline: "nearest" });
addShortcuts();
if (byID("overview")) keepLive(byID("overview"));
if (byID("bulk")) showProgress(byID("main"));
if (byID("pick-all")) addSelection(byID("selection"));
