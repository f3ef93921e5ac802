// Refreshes live pages: fetches the page every few seconds and replaces its main element. Everything else works without JavaScript.
"use strict";

const INTERVAL_MS = 5000;
const REQUEST_TIMEOUT_MS = 15000;
const STORAGE_KEY = "flotilla-live";

const main = document.getElementById("main");
const button = document.getElementById("live");
let isOn = localStorage.getItem(STORAGE_KEY) !== "off";

function updateButton(isReachable) {
  button.textContent = !isOn ? "Paused" : isReachable ? "Live" : "No response";
  button.setAttribute("aria-pressed", isOn);
  button.title = isOn ? "Pause automatic refresh" : "Refresh this page every few seconds";
}

// A refresh would discard the focus and the text selection.
function isBusy() {
  return main.contains(document.activeElement) || !getSelection().isCollapsed;
}

async function refresh() {
  if (!isOn || document.hidden || isBusy()) return;
  try {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const next = page.getElementById("main");
    if (next && isOn && !isBusy()) {
      const tables = () => main.querySelectorAll(".scroll");
      const scrollPositions = Array.from(tables(), (table) => table.scrollLeft);
      main.replaceChildren(...next.childNodes);
      tables().forEach((table, index) => (table.scrollLeft = scrollPositions[index] ?? 0));
    }
    updateButton(next !== null);
  } catch {
    updateButton(false);
  }
}

async function poll() {
  await refresh();
  setTimeout(poll, INTERVAL_MS);
}

// Prevents a double click from submitting a form twice.
addEventListener("submit", (event) => {
  const form = event.target;
  if (form.method !== "post") return;
  if ("sent" in form.dataset) event.preventDefault();
  form.dataset.sent = "";
});
addEventListener("pageshow", () => {
  for (const form of document.forms) delete form.dataset.sent;
});

if ("live" in main.dataset) {
  button.hidden = false;
  updateButton(true);
  button.addEventListener("click", () => {
    isOn = !isOn;
    localStorage.setItem(STORAGE_KEY, isOn ? "on" : "off");
    updateButton(true);
  });
  setTimeout(poll, INTERVAL_MS);
}
