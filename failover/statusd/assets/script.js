"use strict";
// Fetches the page again when something has changed, and puts its parts in place of the old ones.
const lost = document.getElementById("lost");
let running = false;
let again = false;

async function renew() {
  if (running) {
    again = true;
    return;
  }
  running = true;
  try {
    const answer = await fetch("/");
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    const open = new Map([...document.querySelectorAll("details")].map((d) => [d.id, d.open]));
    for (const part of page.querySelectorAll("details")) {
      // What the reader opened or closed stays so, unless its state is another one now.
      const old = document.getElementById(part.id);
      if (old && old.className === part.className) part.open = open.get(part.id);
    }
    document.querySelector("main").replaceWith(page.querySelector("main"));
    document.querySelector("footer").replaceWith(page.querySelector("footer"));
    document.querySelector("link[rel=icon]").replaceWith(page.querySelector("link[rel=icon]"));
    document.title = page.title;
    // Screen readers tell of it when its text changes.
    const verdict = document.getElementById("verdict");
    const now = page.getElementById("verdict");
    if (verdict.textContent !== now.textContent) verdict.replaceChildren(...now.childNodes);
    verdict.className = now.className;
    lost.hidden = true;
  } catch {
    lost.hidden = false;
  }
  running = false;
  if (again) {
    again = false;
    renew();
  }
}

const events = new EventSource("/api/v1/events");
events.addEventListener("snapshot", renew);
events.addEventListener("change", renew);
events.addEventListener("error", () => { lost.hidden = false; });
