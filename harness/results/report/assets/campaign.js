// The page of a campaign: it follows a campaign that still runs, and lets the arrow keys move through a chart.

const RELOAD_SECONDS = 20;
// A campaign that has not written its page for this long may have been killed.
const RECENT_SECONDS = 300;

function follow(notice) {
  const isRecent = () => Math.abs(Date.now() - Date.parse(notice.dataset.written)) < RECENT_SECONDS * 1000;
  if (!isRecent()) return;
  const running = node("b", {}, "Running. This page reloads itself. ");
  notice.prepend(running);
  // A reader who is using the page is not interrupted.
  let used = 0;
  for (const kind of ["pointerdown", "keydown", "wheel"]) addEventListener(kind, () => { used = Date.now(); });
  setInterval(() => {
    running.hidden = !isRecent();
    if (!document.hidden && Date.now() - used > RELOAD_SECONDS * 1000) location.reload();
  }, RELOAD_SECONDS * 1000);
}

document.querySelectorAll("[data-written]").forEach(follow);

// The tab key stops once in each chart, at its last bar.
for (const chart of document.querySelectorAll(".chart svg")) {
  const links = [...chart.querySelectorAll("a")];
  for (const link of links.slice(0, -1)) link.tabIndex = -1;
  chart.addEventListener("keydown", (event) => {
    const at = links.indexOf(event.target);
    const next = links[{ ArrowLeft: at - 1, ArrowRight: at + 1, Home: 0, End: links.length - 1 }[event.key]];
    if (!next) return;
    event.preventDefault();
    next.focus();
  });
  // Browsers show the title of a bar only to a mouse.
  const caption = chart.closest(".chart").appendChild(node("p", { class: "hint", "aria-hidden": true }));
  chart.parentElement.addEventListener("focusin", ({ target }) => { if (links.includes(target)) caption.textContent = target.firstChild.textContent; });
  chart.parentElement.addEventListener("focusout", () => { caption.textContent = ""; });
}
