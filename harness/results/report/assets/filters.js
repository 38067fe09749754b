// The filters of the timeline, and its search by value, event and outcome.

const FILTERS = ["key", "client", "node", "find"];
const SUGGESTED_MAX = 100;

// Returns a function that says whether an operation has all words of a text, such as "put 78", "fail n2" or "event 216".
function parseSearch(run, text) {
  const events = [];
  const words = text.replace(/\bevent\s*(\d+)/gi, (_, number) => { events.push(+number); return ""; }).split(/\s+/).filter(Boolean);
  const columns = [[run.type, TYPE_NAMES], ...["f", "key", "node", "error"].map((name) => [run[name], run.words[name]])];
  const tests = words.map((word) => {
    const pattern = new RegExp(`(?<![\\w-])${word.replace(/[$()*+.?[\\\]^{|}]/g, "\\$&")}(?![\\w-])`, "i");
    // Many operations share a name, so each name is searched only once.
    const found = columns.map(([codes, names]) => [codes, names.map((name) => pattern.test(name ?? ""))]).filter(([, has]) => has.includes(true));
    return (i) => found.some(([codes, has]) => has[codes[i]]) || pattern.test(run.texts[i][0]) || pattern.test(run.texts[i][1]);
  });
  return (i) => events.every((line) => line === run.line[i] || line === run.line[i] + run.lines[i]) && tests.every((test) => test(i));
}

// Returns the fields of the filters, and a function that sets `run.hidden` to what they leave out.
function filters(run) {
  const known = { key: run.words.key, client: run.processes, node: run.nodes, find: [] };
  const fields = FILTERS.map((name) => {
    const names = known[name].filter((each) => each !== null).slice(0, SUGGESTED_MAX).map((each) => node("option", { value: each }));
    const list = node("datalist", { id: `every-${name}` }, ...names);
    const [placeholder, size] = name === "find" ? ["put 78, event 216, fail", 20] : ["all", 8];
    return node("label", {}, name, node("input", { type: "search", name, list: list.id, placeholder, size }), list);
  });
  const input = Object.fromEntries(fields.map((label, i) => [FILTERS[i], label.querySelector("input")]));
  const status = node("span", { class: "matches", role: "status" });

  function apply() {
    const typed = FILTERS.map((name) => input[name].value.trim());
    const [key, client, place, find] = typed, isFound = parseSearch(run, find);
    let shown = 0;
    for (let i = 0; i < run.count; i++) {
      const fits = (!key || run.words.key[run.key[i]]?.trim() === key) && (!place || run.words.node[run.node[i]] === place)
        && (!client || String(run.process(i)) === client) && (!find || isFound(i));
      run.hidden[i] = fits ? 0 : 1;
      if (fits) shown++;
    }
    const among = run.coarse ? " among those around anomalies" : "";
    const next = find ? `; Enter selects ${shown > 1 ? "the next" : "it"}` : "";
    const said = shown ? `${withNoun(shown, "operation matches", "operations match")}${among}${next}` : `No operation matches${among}`;
    status.textContent = typed.some(Boolean) ? said : "";
    status.classList.toggle("none", !shown);
  }

  return { controls: [...fields, status], input, apply };
}
