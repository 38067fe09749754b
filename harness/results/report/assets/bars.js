// Browsers show the title of a bar or a box only to a mouse. This shows it below the chart, after a tap or a key.

for (const chart of document.querySelectorAll("svg.agreement, .versions svg")) {
  const bars = [...chart.querySelectorAll(":is(a, g):has(> title)")];
  if (!bars.length) continue;
  const frame = chart.parentElement;
  const caption = frame.parentElement.querySelector(".chosen-bar") ?? node("p", { class: "chosen-bar", role: "status" });
  frame.after(caption);

  function choose(bar) {
    for (const each of bars) each.classList.toggle("is-chosen", each === bar);
    const href = bar.getAttribute("href");
    caption.replaceChildren(bar.firstChild.textContent, ...(href ? [" ", node("a", { href }, "Open")] : []));
  }

  // The first tap on a bar with a link only shows its title.
  let isFirstTap = false;
  for (const bar of bars) {
    bar.addEventListener("pointerdown", ({ pointerType }) => { isFirstTap = pointerType !== "mouse" && !bar.classList.contains("is-chosen"); });
    bar.addEventListener("click", (event) => {
      if (isFirstTap) event.preventDefault();
      isFirstTap = false;
      choose(bar);
    });
  }

  if (!chart.matches(".agreement")) continue;
  // The tab key stops once in each chart, at its last bar. The arrow keys move from there.
  for (const bar of bars) {
    bar.tabIndex = bar === bars.at(-1) ? 0 : -1;
    bar.addEventListener("focus", () => { if (bar.matches(":focus-visible")) choose(bar); });
  }
  chart.addEventListener("keydown", (event) => {
    const at = bars.indexOf(event.target);
    const next = bars[{ ArrowLeft: at - 1, ArrowRight: at + 1, Home: 0, End: bars.length - 1 }[event.key]];
    if (!next) return;
    event.preventDefault();
    next.focus();
    choose(next);
  });
}
