"""Reads the figures of a report or of a campaign's page, and finds the words that a browser has broken."""

import html
import re

BROKEN_WORDS = r"""() => {
  const broken = new Set(), range = document.createRange();
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  for (let text = walker.nextNode(); text; text = walker.nextNode()) {
    if (text.parentElement.closest("script, svg, pre.block") || !text.parentElement.checkVisibility()) continue;
    for (const word of text.data.matchAll(/(?<!\S)\(?[A-Za-z]{2,20}[.,:;)]?(?!\S)/g)) {
      range.setStart(text, word.index);
      range.setEnd(text, word.index + word[0].length);
      if (new Set([...range.getClientRects()].map((each) => each.top)).size > 1) broken.add(word[0]);
    }
  }
  return [...broken];
}"""


def read_text(markup):
    return " ".join(html.unescape(re.sub("<[^>]*>", "", markup.replace("</dd>", " "))).split())


def read_tiles(page):
    """Returns the value and the note of each tile, by its title."""
    found = re.findall(r'<div class="tile[^"]*"><dt>(.*?)</dt>(.*?)</div>', page)
    return {read_text(title): read_text(rest) for title, rest in found}


def read_heals(page):
    """Returns the rows of the last table of heals. Each maps the titles of the columns to their texts."""
    *_, table = re.findall(r'<div class="heals">.*?<tbody>(.*?)</tbody>', page)
    rows = re.findall(r"<tr><th[^>]*>(.*?)</th>(.*?)</tr>", table)
    cells = re.compile(r'<td data-title="(.*?)">(.*?)</td>')
    return [
        {"When": read_text(when)} | {title: read_text(cell) for title, cell in cells.findall(rest)}
        for when, rest in rows
    ]


def find_broken_words(page):
    """Opens all folded parts of a page in the browser, and returns the plain words that span two lines."""
    page.evaluate("document.querySelectorAll('details').forEach((d) => { d.open = true; })")
    return page.evaluate(BROKEN_WORDS)
