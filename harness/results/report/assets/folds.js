// Opens folded parts for a link that leads into them, and for printing.

// An address names a part of the page, and then what the reader has chosen, as in `#faults&key=k1`.
function readAddress(hash = location.hash) {
  const words = hash.slice(1).split("&");
  return { id: words[0].includes("=") ? "" : words[0], choices: words.filter((each) => each.includes("=")).join("&") };
}

function unfold() {
  const target = document.getElementById(readAddress().id);
  if (!target) return;
  for (let part = target.querySelector(":scope > .part") || target; part; part = part.parentElement) if (part.tagName === "DETAILS") part.open = true;
  // Browsers mark and focus the target only if the address has nothing else.
  document.querySelector(".is-target")?.classList.remove("is-target");
  target.classList.add("is-target");
  target.tabIndex = -1;
  target.focus({ preventScroll: true });
  target.scrollIntoView();
}

unfold();
addEventListener("hashchange", unfold);

// A link to another part keeps the reader's choices.
addEventListener("click", (event) => {
  const href = event.target.closest("a")?.getAttribute("href");
  if (!href?.startsWith("#") || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  dispatchEvent(new Event("beforehashchange"));
  const { choices } = readAddress(), hash = choices && !readAddress(href).choices ? `${href}&${choices}` : href;
  if (hash === location.hash) unfold(); else location.hash = hash;
});

addEventListener("beforeprint", () => {
  const folded = document.querySelectorAll(".part:not([open])");
  for (const part of folded) part.open = true;
  addEventListener("afterprint", () => { for (const part of folded) part.open = false; }, { once: true });
});
