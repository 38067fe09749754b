// The filters of the timeline, and its search by value, event and outcome.

const FILTERS = ["key", "client", "node", "find"];
const SUGGESTED_MAX = 100;

// Splits a text such as "put 78", "fail n2" or "event 216" into its events, and a pattern for each other word.
function parseSearch(text) {
  const events = [];
  const words = text.replace(/\bevent\s*(\d+)/gi, (_, number) => { events.push(+number); return ""; }).split(/\s+/).filter(Boolean);
  return { events, patterns: words.map((word) => new RegExp(`(?<![\\w-])${word.replace(/[$()*+.?[\\\]^{|}]/g, "\\$&")}(?![\\w-])`, "i")) };
}

// Returns a function that says whether an operation has all that a search asks for.
function matchOperations(run, { events, patterns }) {
  const columns = [[run.type, TYPE_NAMES], ...["f", "key", "node", "error"].map((name) => [run[name], run.words[name]])];
  const tests = patterns.map((pattern) => {
    // Many operations share a name, so each name is searched only once.
    const found = columns.map(([codes, names]) => [codes, names.map((name) => pattern.test(name ?? ""))]).filter(([, has]) => has.includes(true));
    return (i) => found.some(([codes, has]) => has[codes[i]]) || pattern.test(run.texts[i][0]) || pattern.test(run.texts[i][1]);
  });
  return (i) => events.every((line) => line === run.line[i] || line === run.line[i] + run.lines[i]) && tests.every((test) => test(i));
}

// Returns the positions of the cited probes and faults that a search finds. Their texts are long, so a word must be in the name.
function findCited(run, { events, patterns }) {
  const fits = ({ lines, name }) => events.every((line) => lines.includes(line)) && patterns.every((pattern) => pattern.test(name));
  return events.length || patterns.length ? [...run.cited.keys()].filter((at) => fits(run.cited[at])) : [];
}

// Returns a function that says whether a name is the typed one. Case matters only if the text is exactly one of the names.
function matchName(names, typed) {
  const read = (name) => String(name ?? "").trim(), lower = typed.toLowerCase();
  const fitting = new Set(names.filter((name) => read(name) === typed));
  if (!fitting.size) for (const name of names) if (read(name).toLowerCase() === lower) fitting.add(name);
  return (name) => !typed || fitting.has(name);
}

// Returns the fields of the filters, and a function that sets `run.hidden` to what they leave out, and `run.foundCited`.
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
    const [key, client, place, find] = typed, search = parseSearch(find), isFound = matchOperations(run, search);
    const isKey = matchName(run.words.key, key), isNode = matchName(run.words.node, place);
    const isClient = matchName(run.processes, client.replace(/^client\s+/i, ""));
    run.foundCited = findCited(run, search);
    let shown = run.foundCited.length;
    for (let i = 0; i < run.count; i++) {
      // An event is found whatever the other filters say.
      const passes = search.events.length || (isKey(run.words.key[run.key[i]]) && isNode(run.words.node[run.node[i]]) && isClient(run.process(i)));
      const fits = passes && (!find || isFound(i));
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
