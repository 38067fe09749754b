// Draws the charts of the page, and shows the details of a selected operation or fault.

function detailsPanel(run) {
  const box = node("aside", { class: "details", "aria-label": "One operation or fault", "aria-live": "polite" });
  box.hidden = true;
  document.body.append(box);
  function fill(name, ...content) {
    const close = node("button", { type: "button" }, "Close (Esc)");
    close.addEventListener("click", () => { box.hidden = true; });
    box.replaceChildren(node("header", {}, node("strong", {}, name), close), ...content);
  }
  return (i, fault = -1) => {
    box.hidden = i < 0 && fault < 0;
    if (fault >= 0) {
      const { label, description } = run.faults[fault];
      fill(label, ...description.split("\n").map((line) => node("p", {}, line)));
      return;
    }
    if (i < 0) return;
    const [asked, answer, meta] = run.texts[i] ?? [];
    const rows = [
      ["outcome", TYPE_NAMES[run.type[i]]],
      ["error", run.words.error[run.error[i]]],
      ["client", String(run.process(i))],
      ["node", run.words.node[run.node[i]]],
      ["key", run.words.key[run.key[i]]],
      ["argument", asked],
      ["result", answer],
      ["metadata", meta],
      ["invoked at", `${seconds(run.start[i], 1)} s`],
      ["took", run.type[i] === OPEN ? "never completed" : lasting(run.took[i])],
      ["event", `${run.line[i]} in history.jsonl`],
      ["", run.texts[i] ? null : "This run is large: history.jsonl has the argument and the result."],
    ];
    const list = node("dl", {});
    for (const [name, value] of rows) if (value) list.append(node("dt", {}, name), node("dd", {}, value));
    fill(run.words.f[run.f[i]], list);
  };
}

const FILTERS = ["key", "client", "node"];
const SUGGESTED_MAX = 100;

// The timeline. Its view, its filters and the chosen anomaly are a part of the page's address, so that a link shows the same.
function timeline(root, run, onSelect) {
  run.hidden = new Uint8Array(run.count);
  run.witness = [];
  const operations = operationsPanel(run);
  const panels = [overviewPanel(run), axisPanel(run)];
  if (run.anomalies.length) panels.push(witnessPanel(run));
  if (run.leaders.length) panels.push(leaderPanel(run));
  if (run.faults.length || run.marks.length) panels.push(faultsPanel(run));
  if (run.count || !run.coarse) panels.push(operations, latencyPanel(run));
  panels.push(throughputPanel(run), ...run.charts.map((chart) => nodesPanel(run, chart)), ...run.metrics.map((chart) => metricPanel(run, chart)));

  const chosen = node("select", { "aria-label": "Anomaly" }, ...run.anomalies.map((a, i) => node("option", { value: i + 1 }, `anomaly ${i + 1}`)));
  const known = { key: run.words.key, client: run.processes, node: run.nodes };
  const inputs = FILTERS.map((name) => {
    const names = known[name].filter((each) => each !== null).slice(0, SUGGESTED_MAX).map((each) => node("option", { value: each }));
    const list = node("datalist", { id: `every-${name}` }, ...names);
    return node("label", {}, name, node("input", { type: "search", name, list: list.id, placeholder: "all", size: 6 }), list);
  });
  const input = Object.fromEntries(inputs.map((label, i) => [FILTERS[i], label.querySelector("input")]));

  function apply() {
    const { key, client, node } = Object.fromEntries(FILTERS.map((name) => [name, input[name].value]));
    for (let i = 0; i < run.count; i++) {
      run.hidden[i] = (key && run.words.key[run.key[i]] !== key) || (node && run.words.node[run.node[i]] !== node)
        || (client && String(run.process(i)) !== client) ? 1 : 0;
    }
    operations.arrange();
    const anomaly = run.anomalies[chosen.value - 1];
    run.witness = anomaly ? anomaly.operations.map((o) => ({ ...o, position: run.line.indexOf(o.line) })) : [];
  }

  function remember() {
    const parts = new URLSearchParams();
    if (chosen.value > 1) parts.set("anomaly", chosen.value);
    for (const name of FILTERS) if (input[name].value) parts.set(name, input[name].value);
    if (String(stack.view) !== String(stack.home)) stack.view.forEach((us, i) => parts.set(["from", "to"][i], (us / 1e6).toFixed(6)));
    clearTimeout(remember.later);
    // Browsers limit how often a page may change its address.
    remember.later = setTimeout(() => history.replaceState(null, "", `#timeline&${parts}`), 200);
  }

  function change() {
    apply();
    stack.resize();
    remember();
  }

  // Shows what the address asks for. An anomaly without other parts is shown with the operations on its key.
  function open() {
    const [section, ...rest] = location.hash.slice(1).split("&");
    if (section !== "timeline" || !rest.length) return;
    const parts = new URLSearchParams(rest.join("&"));
    const anomaly = run.anomalies[(parts.get("anomaly") || 1) - 1];
    chosen.value = parts.get("anomaly") || 1;
    const alone = anomaly && parts.size === 1 && parts.has("anomaly");
    for (const name of FILTERS) input[name].value = parts.get(name) || (alone && name === "key" && anomaly.key) || "";
    apply();
    stack.resize();
    const view = ["from", "to"].map((name) => parts.get(name) * 1e6);
    stack.show(alone ? anomaly.window : parts.has("from") && view.every(Number.isFinite) ? view : stack.home);
  }

  apply();
  const stack = new Stack(root, run, panels, [...(run.anomalies.length > 1 ? [chosen] : []), ...inputs], onSelect, () => remember());
  for (const control of [chosen, ...Object.values(input)]) control.addEventListener("change", change);
  open();
  addEventListener("hashchange", open);
  return stack;
}

// Opens the folded parts around the target of a link.
function unfold() {
  const target = location.hash && document.getElementById(decodeURIComponent(location.hash.slice(1).split("&")[0]));
  for (let part = target; part; part = part.parentElement) if (part.tagName === "DETAILS") part.open = true;
  if (target) target.scrollIntoView();
}

async function main() {
  addEventListener("hashchange", unfold);
  const root = document.querySelector(".stack");
  if (!root) return unfold();
  let run;
  try {
    run = await readRun(document.getElementById("data").textContent);
  } catch (problem) {
    const message = "DecompressionStream" in globalThis ? `The data of the charts cannot be read: ${problem.message}` : "This browser is too old for the charts: it has no DecompressionStream. Use a newer one.";
    root.replaceWith(node("p", { class: "notice" }, message));
    return unfold();
  }
  const showDetails = detailsPanel(run);
  const stack = timeline(root, run, showDetails);
  document.addEventListener("keydown", (event) => { if (event.key === "Escape") showDetails(-1); });
  const retheme = () => { patterns.clear(); stack.retheme(); };
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", retheme);
  addEventListener("beforeprint", () => { retheme(); stack.draw(true); });
  addEventListener("afterprint", retheme);
  unfold();
}

// Tests and screenshots wait for this attribute.
main().finally(() => { document.documentElement.dataset.drawn = ""; });
