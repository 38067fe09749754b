// Lists that readers can search, sort and compare. The address contains what they chose, so that it can be shared.

const SHOWN = matchMedia("(max-width: 720px)").matches ? 15 : 50;
const MARKS = { invalid: "✕", "harness-error": "!", unknown: "?", unfinished: "…", killed: "…", valid: "✓" };

const present = (value) => [value].flat().filter((one) => one !== null && one !== undefined && one !== "").map(String);

// A word that is the whole value of some row finds only such rows. So the id of a bug does not find longer ids.
function ofField(key, word, rows) {
  if (key === "after") return (row) => row.started.toLowerCase() >= word;
  if (key === "before") return (row) => row.started.toLowerCase() < word;
  const range = /^(\d+)\.\.(\d+)$/.exec(word);
  const read = (row) => present(row[key]).map((value) => value.toLowerCase());
  const isWhole = rows.some((row) => read(row).includes(word));
  return (row) => {
    const values = read(row);
    if (word === "any" || word === "none") return values.length > 0 === (word === "any");
    if (range) return values.some((value) => +value >= +range[1] && +value <= +range[2]);
    // Paths, labels and sentences consist of several words.
    return values.some((value) => value === word || (!isWhole && /[ /=]/.test(value) && value.includes(word)));
  };
}

// Turns a query into a function that says whether a row matches. `fields` are the known keys.
function matcher(query, fields, rows) {
  const tests = [];
  for (const [, minus, key, quoted, plain] of query.matchAll(/(-?)(?:([A-Za-z][A-Za-z_-]*):)?(?:"([^"]*)"?|(\S+))/g)) {
    const word = (quoted ?? plain).toLowerCase();
    if (key && !fields.includes(key.toLowerCase())) throw new Error(`There is no field ${key}. Choose one of ${fields.join(", ")}.`);
    const test = key ? ofField(key.toLowerCase(), word, rows) : (row) => (row._text ??= Object.values(row).flat().join(" ").toLowerCase()).includes(word);
    tests.push(minus ? (row) => !test(row) : test);
  }
  return (row) => tests.every((test) => test(row));
}

function shown(name, value) {
  if (name === "verdict") return node("span", { class: `state tone-${value}` }, `${MARKS[value] ?? "?"} ${value.replace("-", " ")}`);
  if (name === "seconds") return value === undefined ? "" : `${value >= 10 ? Math.round(value).toLocaleString("en") : +value.toFixed(1)} s`;
  if (name === "started") return (value ?? "").replace("T", " ").replace("Z", "");
  if (name === "command") return node("code", {}, relocate(value));
  // Texts between backticks are code.
  return node("span", {}, ...present(value).join(", ").split("`").map((part, i) => (i % 2 ? node("code", {}, part) : part)));
}

// Lists the fields in which two rows differ. Lists of values are compared one by one.
function compared(a, b, names) {
  const table = node("table", {}, node("tr", {}, ...["", "A", "B"].map((title) => node("th", {}, title))));
  for (const name of names) {
    const [first, second] = [a, b].map((row) => present(row[`${name}_text`] ?? row[name]));
    if (String(first) === String(second)) continue;
    const several = Array.isArray(a[name]);
    const only = (mine, other) => (several ? mine.filter((value) => !other.includes(value)).join("\n") : shown(name, mine.length ? (name === "seconds" ? +mine[0] : mine[0]) : ""));
    table.append(node("tr", {}, node("th", {}, several ? `only in ${name}` : name), node("td", {}, only(first, second)), node("td", {}, only(second, first))));
  }
  return node("div", { class: "scroll" }, table.rows.length > 1 ? table : "These two do not differ.");
}

function list(root, name, { columns, rows }) {
  const fields = [...new Set(rows.flatMap(Object.keys))].filter((field) => field !== "id" && field !== "href" && !field.endsWith("_text"));
  const known = [...fields, ...(fields.includes("started") ? ["after", "before"] : [])];
  const chosen = new URLSearchParams(location.hash.slice(1));
  let order = chosen.get(`${name}.sort`) ?? "", picked = chosen.getAll(`${name}.pick`), most = SHOWN;

  const search = node("input", { type: "search", "aria-label": `Search ${name}`, placeholder: "words, verdict:invalid, seed:1..100, -word" });
  search.value = chosen.get(name) ?? "";
  const help = node("details", {}, node("summary", {}, "How to search"), node("p", {}, `All words must match. key:value searches one field, and a minus excludes. Put phrases in quotes. any and none find filled and empty fields. Fields: ${known.join(", ")}.`));
  const chips = node("p", { class: "chips" }), comparison = node("div", {}), body = node("tbody", {});
  const heads = Object.entries(columns).map(([field, title]) => {
    const button = node("button", { type: "button" }, title);
    button.addEventListener("click", () => { order = order === field ? `-${field}` : field; draw(); });
    return node("th", { scope: "col", class: `field-${field}` }, button);
  });
  const more = node("button", { type: "button", class: "more" }, "Show more");
  more.addEventListener("click", () => { most += 5 * SHOWN; draw(); });
  root.append(search, help, chips, comparison, node("div", { class: "scroll" }, node("table", { class: "list" }, node("thead", {}, node("tr", {}, node("th", {}), ...heads)), body)), more);

  function remember() {
    const hash = new URLSearchParams(readAddress().choices), before = String(hash);
    for (const key of [name, `${name}.sort`, `${name}.pick`]) hash.delete(key);
    if (search.value.trim()) hash.set(name, search.value.trim());
    if (order) hash.set(`${name}.sort`, order);
    for (const id of picked) hash.append(`${name}.pick`, id);
    if (String(hash) !== before) history.replaceState(null, "", `#${hash}`);
  }

  function line(row) {
    const box = node("input", { type: "checkbox", "aria-label": `Compare ${row.id}` });
    box.checked = picked.includes(row.id);
    box.addEventListener("change", () => {
      picked = box.checked ? [...picked, row.id].slice(-2) : picked.filter((id) => id !== row.id);
      draw();
    });
    const cells = Object.keys(columns).map((field, i) => {
      const value = shown(field, row[`${field}_text`] ?? row[field]);
      return node("td", { class: `field-${field}`, "data-title": columns[field] }, i === 1 && row.href ? node("a", { href: row.href }, value) : value);
    });
    const rest = fields.filter((field) => !(field in columns) && present(row[field]).length);
    if (rest.length) {
      const details = node("details", {}, node("summary", {}, "more"));
      details.addEventListener("toggle", () => {
        if (details.childElementCount === 1) details.append(node("dl", {}, ...rest.flatMap((field) => [node("dt", {}, field), node("dd", {}, shown(field, row[field]))])));
      });
      cells.at(-1).append(details);
    }
    return node("tr", {}, node("td", {}, box), ...cells);
  }

  function draw() {
    let found = [];
    try {
      found = rows.filter(matcher(search.value, known, rows));
      search.setCustomValidity("");
    } catch (problem) {
      search.setCustomValidity(problem.message);
      search.reportValidity();
    }
    if (order) {
      const field = order.replace(/^-/, ""), sign = order === field ? 1 : -1;
      const compare = (a, b) => (typeof a === "number" && typeof b === "number" ? a - b : String(a ?? "").localeCompare(String(b ?? "")));
      found = [...found].sort((a, b) => sign * compare(a[field], b[field]));
    }
    const counts = new Map();
    for (const row of found) if (row.verdict) counts.set(row.verdict, (counts.get(row.verdict) ?? 0) + 1);
    chips.replaceChildren(`${found.length.toLocaleString("en")} of ${rows.length.toLocaleString("en")} `);
    for (const verdict of Object.keys(MARKS).filter((one) => counts.has(one))) {
      const chip = node("button", { type: "button" }, shown("verdict", verdict), ` ${counts.get(verdict).toLocaleString("en")}`);
      chip.addEventListener("click", () => {
        const others = search.value.replace(/\s*\bverdict:\S+/, "").trim();
        search.value = search.value.includes(`verdict:${verdict}`) ? others : `${others} verdict:${verdict}`.trim();
        draw();
      });
      chips.append(chip);
    }
    const pair = picked.map((id) => rows.find((row) => row.id === id)).filter(Boolean);
    comparison.replaceChildren(...(pair.length === 2 ? [node("h3", {}, "Comparison"), node("p", { class: "soft" }, `A is ${pair[0].id}, B is ${pair[1].id}.`), compared(...pair, fields)] : pair.length ? ["Select a second row to compare the two."] : []));
    body.replaceChildren(...found.slice(0, most).map(line));
    more.hidden = found.length <= most;
    for (const [i, field] of Object.keys(columns).entries()) heads[i].setAttribute("aria-sort", order === field ? "ascending" : order === `-${field}` ? "descending" : "none");
    remember();
  }

  search.addEventListener("input", () => { most = SHOWN; draw(); });
  draw();
}

async function main() {
  const { lists } = await inflate(document.getElementById("data").textContent);
  const chosen = new URLSearchParams(location.hash.slice(1));
  for (const root of document.querySelectorAll("[data-list]")) {
    const name = root.dataset.list, details = root.closest("details");
    // A shared address opens the list that it searches or compares. Other folded lists are drawn when the reader opens them.
    if ([name, `${name}.sort`, `${name}.pick`].some((key) => chosen.has(key))) details.open = true;
    if (details.open) list(root, name, lists[name]);
    else details.addEventListener("toggle", () => list(root, name, lists[name]), { once: true });
    if (chosen.has(name) && !readAddress().id) details.scrollIntoView();
  }
  if (readAddress().choices) unfold(); // again, because the lists have moved all that follows them
  // Links to a search in this page change only the address.
  addEventListener("hashchange", () => { if (readAddress().choices && !readAddress().id) location.reload(); });
}

// Tests and screenshots wait for this attribute.
main().finally(() => { document.documentElement.dataset.drawn = ""; });
