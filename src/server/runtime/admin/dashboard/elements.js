"use strict";
// Builds elements. Strings always become text nodes, so nothing from the cluster can be markup.

const byId = (id) => document.getElementById(id);

// Attributes whose names start with `on` are event listeners. Attributes and children that are null or false are left out.
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value != null && value !== false) element.setAttribute(name, value);
  }
  element.append(...children.flat(Infinity).filter((child) => child != null && child !== false));
  return element;
}

const html = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);
const svg = (tag, attributes = {}, ...children) => fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
const card = (title, ...children) => html("section", { class: "card" }, html("h2", {}, title), children);
const note = (...children) => html("p", { class: "muted" }, children);

// Makes the children of `parent` equal to `children`. Nodes that are unchanged stay, and keep their focus, selection and scroll position.
function update(parent, ...children) {
  const wanted = [...fill(document.createDocumentFragment(), {}, children).childNodes];
  wanted.forEach((next, index) => {
    const old = parent.childNodes[index];
    if (!old) parent.append(next);
    else if (!old.cloneNode().isEqualNode(next.cloneNode())) old.replaceWith(next);
    else if (next.nodeType === Node.ELEMENT_NODE) update(old, ...next.childNodes);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

// A text that follows the clock while it is in the page.
function ticking(textNow) {
  const element = html("span", {}, textNow());
  const timer = setInterval(() => (element.isConnected ? update(element, textNow()) : clearInterval(timer)), 1000);
  return element;
}

// A column is its heading and a function from a row to its cell. A heading that starts with `#` marks a column of numbers.
function table(rows, columns, whenEmpty) {
  if (rows.length === 0) return note(whenEmpty);
  const all = Object.entries(columns).map(([heading, cell]) => ({ heading, cell, class: heading.startsWith("#") && "number" }));
  const head = html("tr", {}, all.map((column) => html("th", { class: column.class, scope: "col" }, column.heading.replace("#", ""))));
  const body = rows.map((row) => html("tr", {}, all.map((column) => html("td", { class: column.class, "data-heading": column.heading.replace("#", "") }, column.cell(row)))));
  return html("div", { class: "scroll" }, html("table", {}, html("thead", {}, head), html("tbody", {}, body)));
}
