// The page of a campaign: it follows a campaign that still runs.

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
