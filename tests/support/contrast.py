"""Measures in the browser whether the text of a page has enough contrast (WCAG 2)."""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from playwright.sync_api import Page

MEASURE = """(least) => {
  const canvas = document.createElement("canvas"), g = canvas.getContext("2d", { willReadFrequently: true });
  canvas.width = canvas.height = 1;
  // Any CSS colour, over another one that is opaque, as red, green and blue.
  function over(color, [r, g0, b], opacity = 1) {
    g.globalAlpha = 1;
    g.fillStyle = `rgb(${r} ${g0} ${b})`;
    g.fillRect(0, 0, 1, 1);
    g.globalAlpha = opacity;
    g.fillStyle = color;
    g.fillRect(0, 0, 1, 1);
    return [...g.getImageData(0, 0, 1, 1).data].slice(0, 3);
  }
  const channel = (c) => (c /= 255) <= 0.03928 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4;
  const luminance = ([r, g0, b]) => 0.2126 * channel(r) + 0.7152 * channel(g0) + 0.0722 * channel(b);
  function behind(element) {
    const chain = [];
    for (let e = element; e; e = e.parentElement) chain.unshift(getComputedStyle(e).backgroundColor);
    return chain.reduce((color, layer) => over(layer, color), [255, 255, 255]);
  }
  const found = new Map();
  let read = 0;
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  for (let text = walker.nextNode(); text; text = walker.nextNode()) {
    const element = text.parentElement, said = text.textContent.trim();
    if (!said || ["SCRIPT", "STYLE", "TITLE", "title", "NOSCRIPT"].includes(element.tagName)) continue;
    if (!element.checkVisibility({ visibilityProperty: true })) continue;
    const style = getComputedStyle(element), drawn = element.namespaceURI.endsWith("svg");
    let ground = behind(element);
    // The number of an operation stands on a ring of its own.
    if (element.classList.contains("number") && drawn) ground = over(getComputedStyle(element.previousElementSibling).fill, ground);
    const ink = over(drawn ? style.fill : style.color, ground, Number(style.opacity));
    const [light, dark] = [luminance(ink), luminance(ground)].sort((a, b) => b - a);
    const ratio = (light + 0.05) / (dark + 0.05);
    const large = parseFloat(style.fontSize) >= 24 || (parseFloat(style.fontSize) >= 18.66 && style.fontWeight >= 700);
    read++;
    const name = `${element.tagName}.${element.getAttribute("class") || element.parentElement.className}`;
    if (ratio < (large ? 3 : least)) found.set(name, [Number(ratio.toFixed(2)), said.slice(0, 40)]);
  }
  return { read, faint: Object.fromEntries(found) };
}"""


def faint_texts(page: Page, least: float = 4.5) -> tuple[int, dict[str, Any]]:
    """The number of visible texts, and those with too little contrast: element -> (ratio, text). Large text needs a ratio of 3."""
    found = page.evaluate(MEASURE, least)
    return found["read"], found["faint"]
