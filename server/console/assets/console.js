// Keeps a page up to date: loads it again and changes only what differs, so that the focus, the
// selection and the scroll position stay. The server renders all HTML, and the pages also work
// without this script.
"use strict";

const content = document.querySelector("#content[data-refresh]");
const updates = document.querySelector("#updates");
const offline = document.querySelector("#offline");
let isLeaving = false;

function update(current, next) {
  if (current.nodeName !== next.nodeName) {
    current.replaceWith(next);
  } else if (current.nodeType !== Node.ELEMENT_NODE) {
    if (current.nodeValue !== next.nodeValue) current.nodeValue = next.nodeValue;
  } else {
    for (const name of current.getAttributeNames()) {
      if (!next.hasAttribute(name)) current.removeAttribute(name);
    }
    for (const { name, value } of next.attributes) {
      if (current.getAttribute(name) !== value) current.setAttribute(name, value);
    }
    const before = [...current.childNodes];
    const after = [...next.childNodes];
    after.forEach((child, index) => (before[index] ? update(before[index], child) : current.append(child)));
    before.slice(after.length).forEach((child) => child.remove());
  }
}

// In a narrow window, the style sheet shows each row as a block, with a label before each cell.
function labelCells(root) {
  for (const cell of root.querySelectorAll("td:not([colspan])")) {
    const heading = cell.closest("table").rows[0].cells[cell.cellIndex].textContent;
    if (heading !== "Actions") cell.dataset.label = heading;
  }
}

function account(page) {
  return page.querySelector(".account input").value;
}

function refresh() {
  if (document.hidden || !updates.checked || isLeaving) return schedule();
  // Unlike fetch, XMLHttpRequest parses HTML without an exception to the content security policy.
  const request = new XMLHttpRequest();
  request.open("GET", location.href);
  request.responseType = "document";
  request.timeout = 6000;
  request.onloadend = () => {
    const next = request.response?.querySelector("#content");
    if (next && account(request.response) === account(document)) {
      labelCells(next);
      update(content, next);
    } else if (!isLeaving && (next || request.response?.querySelector("form.login"))) {
      return location.reload(); // the session has ended
    }
    offline.hidden = Boolean(next) || isLeaving;
    content.classList.toggle("outdated", !offline.hidden);
    schedule();
  };
  request.send();
}

function schedule() {
  // The Keys page refreshes only until its scan is complete.
  if (content.dataset.refresh) setTimeout(refresh, Number(content.dataset.refresh));
  else updates.parentElement.hidden = true;
}

labelCells(document);
if (content) {
  // A refresh would take the message that is meant for the page after the form.
  addEventListener("submit", () => (isLeaving = true));
  addEventListener("pageshow", () => (isLeaving = false));
  schedule();
}

document.querySelector("#commands")?.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && !event.shiftKey && !event.isComposing) {
    event.preventDefault();
    if (!event.repeat) event.target.form.requestSubmit();
  }
});
