// Draws the charts of the page, and shows the details of a selected operation or fault.

function detailsPanel(run, onClose) {
  const box = node("aside", { class: "details", "aria-label": "One operation or fault", "aria-live": "polite" });
  box.hidden = true;
  document.body.append(box);
  function fill(name, ...content) {
    const close = node("button", { type: "button" }, "Close (Esc)");
    close.addEventListener("click", onClose);
    box.replaceChildren(node("header", {}, node("strong", {}, name), close), ...content);
  }
  const table = (rows) => node("dl", {}, ...rows.filter(([, value]) => value).flatMap(([name, value]) => [node("dt", {}, name), node("dd", {}, value)]));
  return (i, fault, cited) => {
    box.hidden = i < 0 && fault < 0 && cited < 0;
    if (cited >= 0) {
      const { name, text, at, lines } = run.cited[cited];
      fill(name, table([["shows", text], ["invoked at", `${seconds(at, 1)} s`], ["event", `${lines[0]} in history.jsonl`]]));
      return;
    }
    if (fault >= 0) {
      const { label, description } = run.faults[fault];
      fill(label, ...description.split("\n").map((line) => node("p", {}, line)));
      return;
    }
    if (i < 0) return;
    const [asked, answer, meta] = run.texts[i];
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
    ];
    fill(run.words.f[run.f[i]], table(rows));
  };
}

// The timeline. Its view, its filters, the chosen anomaly and the selection are a part of the page's address, so that a
// link shows the same.
function timeline(root, run) {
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
  const { controls, input, apply: applyFilters } = filters(run);

  // What the address says, or will say when the timer ends.
  let section = "timeline", choices = "", timer = 0;

  function apply() {
    applyFilters();
    operations.arrange();
    const anomaly = run.anomalies[chosen.value - 1];
    run.witness = anomaly ? anomaly.operations.map((o) => ({ ...o, position: run.line.indexOf(o.line), cited: run.cited.findIndex(({ lines }) => lines[0] === o.line) })) : [];
    stack.resize();
  }

  function remember() {
    const parts = new URLSearchParams();
    if (chosen.value > 1) parts.set("anomaly", chosen.value);
    for (const name of FILTERS) if (input[name].value) parts.set(name, input[name].value);
    if (stack.selected >= 0) parts.set("event", run.line[stack.selected]);
    if (stack.cited >= 0) parts.set("event", run.cited[stack.cited].lines[0]);
    if (stack.fault >= 0) parts.set("fault", stack.fault + 1);
    // Without a view, an address with only an anomaly or an event would open zoomed in on it.
    if (parts.size || String(stack.view) !== String(stack.home)) stack.view.forEach((us, i) => parts.set(["from", "to"][i], (us / 1e6).toFixed(6)));
    choices = String(parts);
    clearTimeout(timer);
    timer = setTimeout(writeAddress, 200); // browsers limit how often a page may change its address
  }

  function writeAddress() {
    clearTimeout(timer);
    if (timer) history.replaceState(null, "", `#${section}&${choices}`);
    timer = 0;
    section = "timeline";
  }

  // Shows what the parts of an address ask for. An anomaly without other parts is shown with the operations on its key.
  function show(parts) {
    const anomaly = run.anomalies[(parts.get("anomaly") || 1) - 1];
    chosen.value = parts.get("anomaly") || 1;
    const alone = anomaly && parts.size === 1 && parts.has("anomaly");
    for (const name of FILTERS) input[name].value = parts.get(name) || (alone && name === "key" && anomaly.key) || "";
    apply();
    const view = ["from", "to"].map((name) => parts.get(name) * 1e6), hasView = parts.has("from") && view.every(Number.isFinite);
    stack.show(alone ? anomaly.window : hasView ? view : stack.home);
    const search = { events: [+(parts.get("event") ?? -1)], patterns: [] }, isEvent = matchOperations(run, search);
    const operation = parts.has("event") ? run.line.findIndex((_, i) => isEvent(i)) : -1;
    const [cited = -1] = findCited(run, search), fault = parts.get("fault") - 1;
    if (operation >= 0 && !hasView) stack.zoomTo(operation);
    else if (cited >= 0 && !hasView) stack.zoomToCited(cited);
    else stack.select(operation, run.faults[fault] ? fault : -1, cited);
  }

  function open() {
    const address = readAddress();
    if (!address.choices || address.choices === choices) return;
    section = address.id;
    show(new URLSearchParams(address.choices));
  }

  function selectNextMatch() {
    // The cited probes follow the operations of the clients.
    const later = stack.cited < 0 ? run.hidden.indexOf(0, stack.selected + 1) : -1, first = run.hidden.indexOf(0);
    const cited = run.foundCited.find((at) => at > stack.cited) ?? (first < 0 ? run.foundCited[0] : undefined);
    if (later < 0 && cited !== undefined) stack.zoomToCited(cited);
    else if (first >= 0) stack.zoomTo(later < 0 ? first : later);
  }

  const showDetails = detailsPanel(run, () => stack.select(-1));
  const onSelect = (...selected) => { showDetails(...selected); remember(); };
  const stack = new Stack(root, run, panels, [...(run.anomalies.length > 1 ? [chosen] : []), ...controls], onSelect, remember);
  chosen.addEventListener("change", () => show(new URLSearchParams({ anomaly: chosen.value })));
  for (const field of Object.values(input)) field.addEventListener("input", () => { apply(); remember(); });
  input.find.addEventListener("keydown", (event) => { if (event.key === "Enter") selectNextMatch(); });
  document.addEventListener("keydown", (event) => { if (event.key === "Escape" && Math.max(stack.selected, stack.fault, stack.cited) >= 0) stack.select(-1); });
  apply();
  open();
  addEventListener("hashchange", open);
  addEventListener("beforehashchange", writeAddress);
  stack.draw(); // now, because printing or taking a picture may not wait for the next frame
  return stack;
}

async function main() {
  const root = document.querySelector(".stack");
  if (!root) return;
  let run;
  try {
    run = await readRun(document.getElementById("data").textContent);
  } catch (problem) {
    const message = "DecompressionStream" in globalThis ? `The data of the charts cannot be read: ${problem.message}` : "This browser is too old for the charts: it has no DecompressionStream. Use a newer one.";
    root.replaceWith(node("p", { class: "notice" }, message));
    return;
  }
  const stack = timeline(root, run);
  const retheme = () => { patterns.clear(); stack.retheme(); };
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", retheme);
  // The styles of the screen still apply during `beforeprint`. So a class gives the charts the paper's colours and width.
  for (const name of ["beforeprint", "afterprint"]) {
    addEventListener(name, () => {
      document.documentElement.classList.toggle("printing", name === "beforeprint");
      retheme();
      stack.draw();
    });
  }
  unfold(); // again, because the charts have moved all that follows them
}

// Tests and screenshots wait for this attribute.
main().finally(() => { document.documentElement.dataset.drawn = ""; });
