// Opens folded parts for a link that leads into them, and for printing.

function unfold(hash) {
  const target = document.getElementById(hash.slice(1).split("&")[0]);
  if (!target) return;
  for (let part = target.querySelector(":scope > .part") || target; part; part = part.parentElement) if (part.tagName === "DETAILS") part.open = true;
  target.scrollIntoView();
}

unfold(location.hash);
addEventListener("hashchange", () => unfold(location.hash));
// A link to the present address does not change it.
addEventListener("click", ({ target }) => { if (target.closest("a")?.href === location.href) unfold(location.hash); });

addEventListener("beforeprint", () => {
  const folded = document.querySelectorAll(".part:not([open])");
  for (const part of folded) part.open = true;
  addEventListener("afterprint", () => { for (const part of folded) part.open = false; }, { once: true });
});
