// The panels of the timeline. Shapes carry the same meaning as colours, for readers who cannot tell colours apart.

const SVG = "http://www.w3.org/2000/svg";
const ROWS_MAX = 180;
const PHASES = { safety: "faults and load", final: "final reads" };
const SIGNS = {
  ok: [["rect", { x: 1, y: 1.5, width: 16, height: 7, class: "fill-ok" }]],
  read: [["rect", { x: 1, y: 1.5, width: 16, height: 7, class: "fill-read" }]],
  fail: [["rect", { x: 1.5, y: 1.5, width: 15, height: 7, class: "line-fail" }]],
  info: [["path", { d: "M17 1.5 H1.5 V8.5 H17", class: "line-info" }], ["path", { d: "M4 8 L10 2 M9 8 L15 2", class: "line-info" }]],
  dot: [["circle", { cx: 9, cy: 5, r: 3, class: "fill-ok" }]],
  cross: [["path", { d: "M5.5 1.5 L12.5 8.5 M12.5 1.5 L5.5 8.5", class: "line-fail" }]],
  triangle: [["path", { d: "M9 1.5 L13 8.5 H5 Z", class: "line-info" }]],
  line: [["path", { d: "M0 5 H18", class: "line-ink" }]],
  dashes: [["path", { d: "M0 5 H18", class: "line-ink", "stroke-dasharray": "4 2.5" }]],
  limit: [["path", { d: "M0 5 H18", class: "line-fail", "stroke-dasharray": "7 4" }]],
  tick: [["path", { d: "M4 8 V4 M9 8 V4 M14 8 V4", class: "line-fail" }]],
  step: [["rect", { x: 1, y: 2, width: 16, height: 7, class: "fill-read" }], ["path", { d: "M1 2 H17", class: "line-ok" }]],
  pattern: [["rect", { x: 1, y: 1, width: 16, height: 8, class: "line-fail" }], ["path", { d: "M2 8 L7 2 M7 8 L12 2 M12 8 L16 3 M3 2 L8 8 M8 2 L13 8", class: "line-fail" }]],
  unverified: [["rect", { x: 1, y: 1, width: 16, height: 8, class: "line-ink", "stroke-dasharray": "3 2" }]],
  seen: [["path", { d: "M5 2 H13 L9 8 Z", class: "fill-ink" }]],
  over: [["path", { d: "M1 5 H15", class: "line-soft" }], ["rect", { x: 14, y: 0.5, width: 2.5, height: 9, class: "fill-ink" }]],
};

// `style` may give a line another colour and dashes.
function drawnSign(name, style) {
  const svg = document.createElementNS(SVG, "svg");
  svg.setAttribute("viewBox", "0 0 18 10");
  svg.setAttribute("aria-hidden", "true");
  for (const [tag, attributes] of SIGNS[name]) {
    const shape = document.createElementNS(SVG, tag);
    for (const [key, value] of Object.entries(attributes)) shape.setAttribute(key, value);
    if (style) Object.assign(shape.style, { stroke: `var(--${style.color})`, strokeWidth: 2, strokeDasharray: style.dash.join(" ") });
    svg.append(shape);
  }
  return svg;
}

// A fault family's pattern as a canvas fill. The page's SVG definitions hold its lines.
const patterns = new Map();
function patternFill(family, color) {
  const ratio = window.devicePixelRatio || 1;
  const id = `${family} ${color} ${ratio}`;
  if (!patterns.has(id)) {
    const tile = document.createElement("canvas");
    tile.width = tile.height = Math.round(8 * ratio);
    const g = tile.getContext("2d");
    g.scale(tile.width / 8, tile.height / 8);
    g.strokeStyle = color;
    g.lineWidth = 1.1;
    g.stroke(new Path2D(document.querySelector(`#pattern-${family} path`).getAttribute("d")));
    const pattern = g.createPattern(tile, "repeat");
    pattern.setTransform(new DOMMatrix().scale(8 / tile.width));
    patterns.set(id, pattern);
  }
  return patterns.get(id);
}

const outcomes = (ok, fail, info) => `${ok} ok, ${fail} fail, ${info} info`;

// How the clients' operations ended.
function countsOf(run) {
  if (run.coarse) return outcomes(...run.coarse.counts.map((bins) => bins.reduce((p, q) => p + q, 0)));
  const { counts } = tally(run, [0, run.count], { from: run.span[0], to: run.span[1] + 1 }, 1);
  return outcomes(...counts);
}

// Like `tally`, but for a long run: spreads the operations of each bin evenly over the bin's time.
function tallyBins({ coarse }, { from, to }, columns) {
  const each = (to - from) / columns, bin = (us) => (us - coarse.from) / coarse.width;
  const counts = coarse.counts.map((bins) => Array.from({ length: columns }, (_, c) => {
    const first = bin(from + c * each), last = bin(from + (c + 1) * each);
    let n = 0;
    for (let k = Math.max(0, Math.floor(first)); k < Math.min(bins.length, last); k++) n += bins[k] * (Math.min(last, k + 1) - Math.max(first, k));
    return n;
  }));
  const sum = (c) => counts[OK][c] + counts[FAIL][c] + counts[INFO][c];
  return { counts, sum, most: counts[OK].reduce((most, _, c) => Math.max(most, sum(c)), 1) };
}

// Divides a period into columns, and counts the operations that began in each of them. `counts` has an array for each outcome,
// and `most` is the highest sum. A chart with more cells than columns passes their number, and a function that returns the
// cell of an operation, or -1 to leave it out.
function tally(run, [a, b], { from, to }, columns, cells = columns, cellOf = (i, column) => column) {
  const counts = [OK, FAIL, INFO].map(() => new Uint32Array(cells));
  const each = columns / (to - from);
  for (let i = a; i < b; i++) {
    const column = Math.floor((run.start[i] - from) * each);
    if (run.depth[i] || column < 0 || column >= columns) continue;
    const cell = cellOf(i, column);
    if (cell >= 0) counts[Math.min(INFO, run.type[i])][cell]++;
  }
  const sum = (cell) => counts[OK][cell] + counts[FAIL][cell] + counts[INFO][cell];
  let most = 1;
  for (let cell = 0; cell < cells; cell++) most = Math.max(most, sum(cell));
  return { counts, sum, most };
}

const isRead = (run, i) => run.words.f[run.f[i]] === "get" || run.words.f[run.f[i]] === "read";

function labelOperation(run, i) {
  const f = run.words.f[run.f[i]], key = run.words.key[run.key[i]], [asked, answer] = run.texts[i];
  const parts = [f];
  if (key !== null) parts.push(key);
  if (asked) parts.push(asked);
  if (answer && isRead(run, i)) parts.push("→", answer);
  return parts.join(" ");
}

function describeOperation(run, i) {
  const error = run.words.error[run.error[i]];
  const where = run.words.node[run.node[i]];
  return `${labelOperation(run, i)}\n${TYPE_NAMES[run.type[i]]}${error ? `: ${error}` : ""}\n`
    + `client ${run.process(i)}${where ? ` via ${where}` : ""}, at ${seconds(run.start[i], 1)} s, ${run.type[i] === OPEN ? "never completed" : `took ${lasting(run.took[i])}`}`;
}

function axisPanel(run) {
  return {
    name: "axis",
    summary: () => `seconds from ${seconds(run.span[0], 1000)} to ${seconds(run.span[1], 1000)}`,
    height: () => 34,
    draw(pen, stack) {
      const step = roundStep(pen.to - pen.from, (pen.right - pen.left) / 110);
      pen.label("seconds", 23);
      for (let us = Math.ceil(pen.from / step) * step; us <= pen.to; us += step) {
        const x = pen.x(us);
        if (x >= pen.left - 1) pen.text(seconds(us, step), x, 23, { align: x < pen.left + 14 ? "left" : "center", color: pen.theme.soft });
      }
      // Marks outside of the view are drawn hollow at its edge.
      const edge = (mark) => Math.min(Math.max(pen.x(mark.at), pen.left + 8), pen.right - 8);
      pen.clipped(() => {
        for (const [phase, from, to] of run.phases) {
          const name = PHASES[phase] ?? phase;
          const x = Math.max(pen.left, pen.x(from)), room = Math.min(pen.right, pen.x(to)) - x;
          pen.g.font = `10px ${pen.theme.sans}`;
          const wide = pen.g.measureText(name).width;
          const covered = run.witness.some((mark) => Math.abs(edge(mark) - x - 4 - wide / 2) < wide / 2 + 10);
          if (room > wide + 8 && !covered) pen.text(name, x + 4, 8, { size: 10, color: pen.theme.faint });
        }
        let free = -Infinity;
        for (const [row, mark] of run.witness.entries()) {
          const inside = mark.at >= pen.from && mark.at <= pen.to;
          // Leave room for the later marks.
          const x = Math.min(Math.max(edge(mark), free), pen.right - 8 - 17 * (run.witness.length - row - 1));
          pen.g.fillStyle = inside ? pen.theme.ink : pen.theme.surface;
          pen.g.strokeStyle = pen.theme.ink;
          pen.g.beginPath();
          pen.g.arc(x, 9, 7.5, 0, 7);
          pen.g.fill();
          pen.g.stroke();
          pen.text(String(mark.number), x, 9.5, { align: "center", size: 10, weight: 700, color: inside ? pen.theme.surface : pen.theme.ink });
          free = x + 17;
        }
      });
    },
    describe: (pen, x) => ({ text: `${seconds(pen.us(x), (pen.to - pen.from) / 1000)} s` }),
  };
}

// The whole run, with a frame around the part that the other panels show.
function overviewPanel(run) {
  let counted = { columns: 0 };

  function count(pen) {
    const columns = Math.max(1, Math.floor((pen.right - pen.left) / 2));
    if (counted.columns !== columns) counted = { columns, ...(run.coarse ? tallyBins(run, pen, columns) : tally(run, [0, run.count], pen, columns)) };
    return counted;
  }

  return {
    name: "overview",
    summary: () => `${countsOf(run)} in ${lasting(run.span[1] - run.span[0])}`,
    title: "Overview",
    legend: [["read", "operations"], ["tick", "some failed or have an unknown outcome"]],
    whole: true,
    height: () => 46,
    draw(pen, stack) {
      const { g, theme } = pen;
      const { columns, counts, sum, most } = count(pen);
      for (let c = 0; c < columns; c++) {
        const good = counts[OK][c], bad = sum(c) - good;
        const up = (34 * good) / most, down = (34 * bad) / most;
        g.fillStyle = theme.read;
        g.fillRect(pen.left + 2 * c, 38 - up, 2, up);
        g.fillStyle = theme.fail;
        g.fillRect(pen.left + 2 * c, 38 - up - down, 2, down);
        if (!bad) continue;
        g.globalAlpha = 0.25 + 0.75 * Math.sqrt(bad / sum(c));
        g.fillRect(pen.left + 2 * c, 41, 2, 3);
        g.globalAlpha = 1;
      }
      const from = Math.max(pen.left, pen.x(stack.view[0])), to = Math.min(pen.right, pen.x(stack.view[1]));
      g.fillStyle = theme.surface;
      g.globalAlpha = 0.65;
      g.fillRect(pen.left, 0, from - pen.left, pen.height);
      g.fillRect(to, 0, pen.right - to, pen.height);
      g.globalAlpha = 1;
      g.strokeStyle = theme.focus;
      g.lineWidth = 1.5;
      g.strokeRect(from, 0.75, Math.max(2, to - from), pen.height - 1.5);
    },
    describe: (pen, x) => ({ text: `${seconds(pen.us(x), (pen.to - pen.from) / 1000)} s` }),
  };
}

// The faults on each node. Each row has separate tracks for the process, links, traffic, clock and ring.
function faultsPanel(run) {
  const trackOf = { kill: "process", power: "process", disk: "process", pause: "process", partition: "links", network: "traffic", clock: "clock", membership: "ring", custom: "custom", other: "other" };
  const tracks = ["process", "links", "traffic", "clock", "ring", "custom"].filter((t) => run.faults.some((b) => trackOf[b.family] === t));
  const whole = run.faults.some((b) => !Object.keys(b.effects).length) || run.marks.length;
  const hit = [...new Set([...run.nodes, ...run.faults.flatMap((b) => Object.keys(b.effects))])];
  const rows = [...hit, ...(whole ? ["other"] : [])];
  const track = 14;
  const rowHeight = Math.max(1, tracks.length) * track + 7;

  function placed(pen) {
    const found = [];
    for (const fault of run.faults) {
      if (fault.from > pen.to) continue;
      const effects = Object.entries(fault.effects);
      for (const [name, effect] of effects.length ? effects : [["other", fault.label]]) {
        const ended = fault.earlier[name] ?? fault.to, to = ended ?? run.span[1];
        if (to < pen.from) continue;
        const trackIndex = Math.max(0, tracks.indexOf(trackOf[fault.family]));
        const x = Math.max(0, pen.x(fault.from));
        found.push({ fault, effect, ended, x, width: Math.max(fault.instant ? 5 : 2, Math.min(pen.width, pen.x(to)) - x), y: rows.indexOf(name) * rowHeight + 4 + trackIndex * track });
      }
    }
    return found;
  }

  // Marks when a fault was requested, verified and ended, if it is wide enough.
  function moments(pen, { fault, ended, y, width }) {
    if (width < 8) return;
    const { g, theme } = pen;
    const middle = y + (track - 2) / 2, asked = pen.x(fault.requested), made = pen.x(fault.from);
    g.strokeStyle = theme[fault.family];
    g.fillStyle = theme[fault.family];
    g.lineWidth = 1;
    g.beginPath();
    g.moveTo(asked, middle - 3); g.lineTo(asked, middle + 3);
    g.moveTo(asked, middle); g.lineTo(made, middle);
    g.stroke();
    if (ended !== null) g.fillRect(pen.x(ended) - 2, y - 1, 2, track);
    if (fault.seen === null) return;
    const x = pen.x(fault.seen);
    g.beginPath();
    g.moveTo(x - 3.5, y - 2.5); g.lineTo(x + 3.5, y - 2.5); g.lineTo(x, y + 2.5);
    g.fill();
  }

  return {
    name: "faults",
    summary: () => `${withNoun(run.injected, "fault")}, ${run.verified} verified; the table of faults has the details`,
    title: "Faults by node",
    legend: [
      ...(run.faults.some((b) => b.seen !== null) ? [["seen", "verified"]] : []),
      ...(run.faults.some((b) => b.to !== null) ? [["over", "ended"]] : []),
      ...(run.faults.some((b) => !b.verified) ? [["unverified", "not verified"]] : []),
    ],
    ownFaults: true,
    height: () => Math.max(1, rows.length) * rowHeight + 4,
    draw(pen, stack) {
      const { g, theme } = pen;
      rows.forEach((name, row) => {
        pen.label(name, row * rowHeight + rowHeight / 2, { color: theme.ink });
        pen.rule(row * rowHeight);
      });
      pen.clipped(() => {
        for (const { fault, effect, x, width, y } of placed(pen)) {
          const color = theme[fault.family];
          const height = track - 2;
          g.fillStyle = theme.surface;
          g.fillRect(x, y, width, height);
          if (fault.verified) {
            g.fillStyle = color;
            g.globalAlpha = 0.14;
            g.fillRect(x, y, width, height);
            g.globalAlpha = 0.75;
            g.fillStyle = patternFill(fault.family, color);
            g.fillRect(x, y, width, height);
            g.globalAlpha = 1;
          }
          g.strokeStyle = color;
          g.lineWidth = run.faults[stack.fault] === fault ? 2.5 : 1;
          g.setLineDash(fault.verified ? [] : [3, 3]);
          g.strokeRect(x + 0.5, y + 0.5, Math.max(1, width - 1), height - 1);
          g.setLineDash([]);
          const start = Math.max(x, pen.left), room = Math.min(x + width, pen.right) - start - 8;
          if (room < 26) continue;
          g.font = `10px ${theme.sans}`;
          const words = fitted(g, fault.verified ? effect : `? ${effect}`, room);
          const wide = g.measureText(words).width;
          g.fillStyle = theme.surface;
          g.globalAlpha = 0.88;
          g.fillRect(start + 2, y + 1.5, wide + 5, height - 3);
          g.globalAlpha = 1;
          pen.text(words, start + 4, y + height / 2 + 0.5, { size: 10 });
        }
        g.fillStyle = theme.other;
        for (const place of placed(pen)) moments(pen, place);
        for (const [us] of run.marks) {
          if (us < pen.from || us > pen.to) continue;
          const x = pen.x(us), y = (rows.length - 0.5) * rowHeight;
          g.beginPath();
          g.moveTo(x, y - 5); g.lineTo(x + 4, y); g.lineTo(x, y + 5); g.lineTo(x - 4, y);
          g.fill();
        }
      });
    },
    describe(pen, x, y) {
      const mark = run.marks.find(([us]) => Math.abs(pen.x(us) - x) < 5 && y > (rows.length - 1) * rowHeight);
      if (mark) return { text: `${mark[1]}\nat ${seconds(mark[0], 1000)} s` };
      const found = placed(pen).find((p) => x >= p.x - 2 && x <= p.x + p.width + 2 && y >= p.y - 1 && y <= p.y + track);
      if (!found) return null;
      return { text: `${found.effect}\n${found.fault.label}\n${found.fault.description}`, fault: run.faults.indexOf(found.fault) };
    },
  };
}

// Who led. A bar begins when sunder has first seen this leader, which may be later than its election.
function leaderPanel(run) {
  const spans = run.leaders.map(([from, node], i) => ({ from, node, to: run.leaders[i + 1]?.[0] ?? run.span[1] }));
  return {
    name: "leader",
    title: "Leader, as last seen",
    summary: () => `${withNoun(spans.length - 1, "change")} of the leader`,
    height: () => 22,
    draw(pen) {
      pen.label("leader", 11, { color: pen.theme.ink });
      pen.clipped(() => spans.forEach(({ from, to, node }) => {
        const x = Math.max(pen.left, pen.x(from)), width = Math.min(pen.right, pen.x(to)) - x;
        pen.g.fillStyle = pen.theme.read;
        if (width > 0) pen.g.fillRect(x, 3, Math.max(1, width - 1), 16);
        if (width > 22) pen.text(fitted(pen.g, node, width - 6), x + 4, 11.5, { weight: 600, halo: pen.theme.read });
      }));
    },
    describe(pen, x) {
      const span = spans.findLast(({ from }) => from <= pen.us(x));
      return span ? { text: `${span.node} leads\nfirst seen at ${seconds(span.from, 1)} s` } : null;
    },
  };
}

// The operations that prove the chosen anomaly, one in each row, and its decisive event. Those of the probes are only here.
function witnessPanel(run) {
  // On a narrow screen and on paper, the text is below the bar.
  let below, high;
  return {
    name: "witness",
    title: "The anomaly",
    summary: () => run.witness.map((mark) => mark.text).join("; "),
    height(width) {
      below = width < 720 ? 14 : 0;
      high = 18 + below;
      return run.witness.length * high + 4;
    },
    draw(pen) {
      const { g, theme } = pen;
      run.witness.forEach((mark, row) => {
        const y = row * high + 11, x = pen.x(mark.at), width = Math.max(4, pen.x(mark.to) - x);
        pen.label(`(${mark.number})`, y, { color: theme.ink });
        pen.clipped(() => { g.fillStyle = theme.invalid; g.fillRect(x, y - 5, width, 10); });
        g.font = `11px ${theme.sans}`;
        const text = fitted(g, mark.text, pen.right - pen.left), wide = g.measureText(text).width;
        const after = Math.max(pen.left, x + width) + 6, before = Math.min(x, pen.right) - 6 - wide;
        const at = below ? pen.left : after + wide <= pen.right ? after : Math.max(pen.left, before);
        pen.text(text, at, y + below, { halo: theme.surface });
      });
    },
    describe(pen, x, y) {
      const mark = run.witness[Math.floor(y / high)];
      if (!mark) return null;
      const view = run.coarse && run.stretch(mark.at, mark.at);
      return { text: `${mark.text}\nat ${seconds(mark.at, 1)} s${view ? "\nclick to see the operations around it" : ""}`, operation: mark.position, cited: mark.cited, view };
    },
  };
}

// Operations by client. If there are too many for single bars, the chart shows how many there were and how the worst ended.
function operationsPanel(run) {
  const panel = {
    name: "operations",
    summary: () => `${withNoun(run.swimlanes.length, "swimlane")}, ${run.coarse ? withNoun(run.count, "operation") : countsOf(run)}`,
    title: run.coarse ? "Operations by client, around anomalies" : "Operations by client",
    single: true,
    legend: [["ok", "ok"], ["read", "ok (read)"], ["fail", "fail: did not happen"], ["info", "info: outcome unknown"]],
    // Only processes with operations that pass the filters have a swimlane.
    arrange() {
      const used = new Set();
      for (let i = 0; i < run.count; i++) if (!run.hidden[i]) used.add(run.swimlane[i]);
      panel.swimlanes = [...used].sort((a, b) => a - b);
      // If there are very many swimlanes, several share a row.
      panel.share = Math.max(1, Math.ceil(panel.swimlanes.length / ROWS_MAX));
      panel.rows = Math.ceil(panel.swimlanes.length / panel.share);
      panel.rowOf = new Int32Array(run.swimlanes.length).fill(-1);
      panel.swimlanes.forEach((swimlane, at) => { panel.rowOf[swimlane] = Math.floor(at / panel.share); });
    },
    swimlaneHeight: () => Math.max(5, Math.min(run.nested ? 24 : 18, Math.floor(900 / Math.max(1, panel.rows)))),
    height: () => Math.max(1, panel.rows) * panel.swimlaneHeight() + 6,
    draw(pen, stack) {
      const high = panel.swimlaneHeight();
      const every = Math.ceil(12 / high);
      for (let row = 0; row < panel.rows; row++) {
        // A client gets a new number after each request without an answer. The witness decides which one its lane shows.
        const lane = panel.swimlanes[row * panel.share], own = run.witness.find((mark) => run.swimlane[mark.position] === lane);
        const named = own && Number.isInteger(+run.process(own.position)) ? `client ${run.process(own.position)}` : run.swimlanes[lane];
        if (row % every === 0) pen.label(panel.share > 1 ? `${named}, ${panel.share} a row` : named, row * high + high / 2);
        if (high >= 9) pen.rule(row * high + high - 0.5, 0.5);
      }
      const [a, b] = run.touching(pen.from, pen.to);
      let count = 0;
      for (let i = a; i < b; i++) if (run.depth[i] === 0 && run.end[i] >= pen.from && !run.hidden[i]) count++;
      pen.clipped(() => {
        if (count > (panel.rows * (pen.right - pen.left)) / 3) panel.drawDense(pen, a, b, high);
        else panel.drawEach(pen, a, b, high, stack.selected);
      });
    },

    // The height of a column is the square root of the number of operations that began in it, divided by outcome.
    // A tick above it marks failures (tall) or unknown outcomes (short). The smaller their share, the paler the tick.
    drawDense(pen, a, b, high) {
      const { g, theme } = pen;
      const each = 3, columns = Math.ceil((pen.right - pen.left) / each), cells = panel.rows * columns;
      const first = (i) => panel.rowOf[run.swimlane[i]] * columns;
      const { counts, sum, most } = tally(run, [a, b], pen, columns, cells, (i, c) => (run.hidden[i] ? -1 : first(i) + c));
      const worst = new Uint8Array(cells);
      const per = columns / (pen.to - pen.from);
      for (let i = a; i < b; i++) {
        if (run.depth[i] || run.hidden[i] || run.type[i] === OK) continue;
        const last = Math.min(columns - 1, Math.floor((run.end[i] - pen.from) * per));
        const rank = run.type[i] === FAIL ? 2 : 1;
        for (let c = Math.max(0, Math.floor((run.start[i] - pen.from) * per)); c <= last; c++) {
          worst[first(i) + c] = Math.max(worst[first(i) + c], rank);
        }
      }
      const strip = high >= 12 ? 3 : 2, body = high - strip - 2;
      const colors = [theme.ok, theme.fail, theme.info];
      for (let row = 0; row < panel.rows; row++) {
        for (let c = 0; c < columns; c++) {
          const k = row * columns + c, x = pen.left + c * each;
          const all = sum(k);
          const tall = body * Math.sqrt(all / most);
          let y = (row + 1) * high - 1;
          for (let type = OK; type <= INFO && all; type++) {
            const part = (tall * counts[type][k]) / all;
            g.fillStyle = colors[type];
            g.fillRect(x, y - part, each - 0.5, part);
            y -= part;
          }
          if (!worst[k]) continue;
          const fail = worst[k] === 2, share = all ? counts[fail ? FAIL : INFO][k] / all : 1;
          g.globalAlpha = 0.25 + 0.75 * Math.sqrt(share);
          g.fillStyle = fail ? theme.fail : theme.info;
          g.fillRect(x, row * high + 1 + (fail ? 0 : strip / 2), each - 0.5, fail ? strip : strip / 2);
          g.globalAlpha = 1;
        }
      }
      panel.dense = true;
    },

    drawEach(pen, a, b, high, selected) {
      panel.dense = false;
      // Draw ok first, so that it does not cover failures.
      for (const type of [OK, INFO, FAIL]) {
        for (let i = a; i < b; i++) {
          const kind = Math.min(INFO, run.type[i]);
          if (kind !== type || run.end[i] < pen.from || run.hidden[i]) continue;
          panel.bar(pen, i, high);
        }
      }
      if (b - a < 1500) panel.drawNames(pen, a, b, high);
      for (const i of [...run.witness.map((mark) => mark.position), selected]) {
        if (i < 0 || run.hidden[i]) continue;
        const [x, y, width, height] = panel.box(pen, i, high);
        pen.g.strokeStyle = i === selected ? pen.theme.focus : pen.theme.ink;
        pen.g.lineWidth = 2;
        pen.g.strokeRect(x - 2, y - 2, Math.max(4, width) + 4, height + 4);
      }
    },

    // Names an operation to the right of its bar, if there is space before the next one.
    drawNames(pen, a, b, high) {
      if (high < 12) return;
      const next = new Float64Array(panel.rows).fill(pen.right);
      pen.g.font = `10px ${pen.theme.mono}`;
      for (let i = b - 1; i >= a; i--) {
        if (run.depth[i] || run.end[i] < pen.from || run.hidden[i]) continue;
        const [x, y, width, height] = panel.box(pen, i, high), row = panel.rowOf[run.swimlane[i]];
        if (width <= 56 && x >= pen.left) {
          const words = labelOperation(run, i), from = x + Math.max(width, 2) + 7;
          if (from + pen.g.measureText(words).width < next[row] - 6) {
            pen.text(words, from, y + height / 2 + 0.5, { size: 10, mono: true, color: pen.theme.soft });
          }
        }
        next[row] = Math.min(next[row], x);
      }
    },

    // The store requests of an operation are drawn below it.
    box(pen, i, high) {
      const x = pen.x(run.start[i]), width = (run.end[i] - run.start[i]) * pen.scale;
      const top = panel.rowOf[run.swimlane[i]] * high;
      if (!run.nested) return [x, top + 2, width, high - 4];
      return run.depth[i] ? [x, top + high * 0.62, width, high * 0.3] : [x, top + 2, width, high * 0.52];
    },

    bar(pen, i, high) {
      const { g, theme } = pen;
      let [x, y, width, height] = panel.box(pen, i, high);
      const past = Math.max(0, pen.left - 4 - x);
      x += past;
      width = Math.min(width - past, pen.right - x + 4);
      switch (Math.min(INFO, run.type[i])) {
        case OK:
          g.fillStyle = isRead(run, i) ? theme.read : theme.ok;
          g.fillRect(x, y, Math.max(1.5, width), height);
          break;
        case FAIL:
          g.fillStyle = g.strokeStyle = theme.fail;
          g.lineWidth = 1;
          if (width < 4) g.fillRect(x, y - 1.5, 2, height + 3);
          else {
            g.fillStyle = theme.surface;
            g.fillRect(x, y, width, height);
            g.strokeRect(x + 0.5, y + 0.5, width - 1, height - 1);
          }
          break;
        default:
          g.fillStyle = theme.surface;
          g.fillRect(x, y, Math.max(2, width), height);
          g.fillStyle = patternFill("partition", theme.info);
          g.fillRect(x, y, Math.max(2, width), height);
          g.strokeStyle = theme.info;
          g.lineWidth = 1;
          g.beginPath();
          g.moveTo(x + width, y + 0.5); g.lineTo(x + 0.5, y + 0.5); g.lineTo(x + 0.5, y + height - 0.5); g.lineTo(x + width, y + height - 0.5);
          g.stroke();
          g.setLineDash([1.5, 2.5]);
          g.beginPath();
          g.moveTo(x + width + 1, y + height / 2); g.lineTo(x + width + 14, y + height / 2);
          g.stroke();
          g.setLineDash([]);
      }
      if (width > 56 && height >= 9) {
        const inside = run.type[i] === OK && !isRead(run, i);
        g.font = `10px ${theme.mono}`;
        const words = fitted(g, labelOperation(run, i), width - 6);
        pen.text(words, x + 4, y + height / 2 + 0.5, { size: 10, mono: true, color: inside ? theme.surface : theme.ink, halo: run.type[i] >= INFO ? theme.surface : null });
      }
    },

    describe(pen, x, y) {
      const high = panel.swimlaneHeight();
      const row = Math.floor(y / high);
      if (row >= panel.rows) return null;
      const from = pen.us(x - 4), to = pen.us(x + 4), at = pen.us(x);
      const [a, b] = run.touching(from, to);
      if (panel.dense) {
        const counts = [0, 0, 0];
        for (let i = a; i < b; i++) {
          if (panel.rowOf[run.swimlane[i]] === row && !run.depth[i] && !run.hidden[i] && run.end[i] >= from) counts[Math.min(INFO, run.type[i])]++;
        }
        const sum = counts[0] + counts[1] + counts[2];
        return sum ? { text: `${withNoun(sum, "operation")} around ${seconds(at, to - from)} s\n${outcomes(...counts)}\nzoom in to see each` } : null;
      }
      let best = -1, distance = Infinity;
      for (let i = a; i < b; i++) {
        if (panel.rowOf[run.swimlane[i]] !== row || run.end[i] < from || run.hidden[i]) continue;
        const [left, top, width, height] = panel.box(pen, i, high);
        const away = Math.max(0, left - x, x - left - width) + 2 * Math.max(0, top - y, y - top - height);
        if (away <= distance) { distance = away; best = i; }
      }
      return best < 0 ? null : { text: describeOperation(run, best), operation: best };
    },
  };
  return panel;
}

// Latency on a logarithmic scale, with lines for the median and the 99th percentile. If there are too many operations for single
// points, shades show how many there were, and the size of a mark shows the share of failures.
function latencyPanel(run) {
  let low = Infinity, high = -Infinity;
  for (let i = 0; i < run.count; i++) {
    if (run.depth[i] || run.hidden[i] || run.type[i] === OPEN) continue;
    low = Math.min(low, run.log[i]);
    high = Math.max(high, run.log[i]);
  }
  if (!(low < Infinity)) [low, high] = [2, 3];
  low = Math.floor(low * 2 - 0.2) / 2;
  high = Math.max(low + 1, Math.ceil(high * 2 + 0.2) / 2);
  const top = 6, bottom = 6, tall = 190;
  const y = (log) => tall - bottom - ((log - low) / (high - low)) * (tall - top - bottom);

  const each = 4, rows = Math.ceil(tall / each);

  // Counts operations in each cell of the chart: [ok, fail, info].
  function grid(pen, a, b) {
    const columns = Math.ceil((pen.right - pen.left) / each);
    const cellOf = (i, c) => (run.hidden[i] || run.type[i] === OPEN ? -1 : c * rows + Math.min(rows - 1, Math.max(0, (y(run.log[i]) / each) | 0)));
    return [columns, tally(run, [a, b], pen, columns, columns * rows, cellOf).counts];
  }

  function drawCloud(pen, columns, [good, fails, infos]) {
    const { g, theme } = pen;
    let most = 1;
    for (const n of good) if (n > most) most = n;
    g.fillStyle = theme.ok;
    for (let c = 0; c < columns; c++) {
      for (let r = 0; r < rows; r++) {
        const n = good[c * rows + r];
        if (!n) continue;
        g.globalAlpha = 0.16 + 0.74 * (Math.log1p(n) / Math.log1p(most));
        g.fillRect(pen.left + c * each, r * each, each, each);
      }
    }
    g.globalAlpha = 1;
    const wide = 3, size = each * wide;
    for (let c = 0; c < columns; c += wide) {
      let sum = 0;
      for (let k = c * rows; k < Math.min(columns, c + wide) * rows; k++) sum += good[k] + fails[k] + infos[k];
      for (let r = 0; r < rows; r += wide) {
        let fail = 0, info = 0;
        for (let i = c; i < Math.min(columns, c + wide); i++) {
          for (let j = r; j < Math.min(rows, r + wide); j++) {
            fail += fails[i * rows + j];
            info += infos[i * rows + j];
          }
        }
        const x = pen.left + (c + wide / 2) * each, middle = (r + wide / 2) * each;
        if (fail) cross(g, x, middle, Math.max(1.6, (size / 2) * Math.sqrt(fail / sum)), theme.fail);
        if (info) triangle(g, x, middle, Math.max(1.8, (size / 2) * Math.sqrt(info / sum)), theme.info);
      }
    }
  }

  // A line through the quantile of every four columns.
  function line(pen, columns, good, share, dash) {
    const { g } = pen;
    g.strokeStyle = pen.theme.ink;
    g.lineWidth = 1.25;
    g.setLineDash(dash);
    g.beginPath();
    let drawing = false;
    for (let c = 0; c < columns; c += 4) {
      let sum = 0;
      for (let k = c * rows; k < Math.min(columns, c + 4) * rows; k++) sum += good[k];
      if (!sum) { drawing = false; continue; }
      let seen = 0, r = rows - 1;
      for (; r >= 0; r--) {
        for (let k = c; k < Math.min(columns, c + 4); k++) seen += good[k * rows + r];
        if (seen >= sum * share) break;
      }
      const x = pen.left + (c + 2) * each, middle = (r + 0.5) * each;
      if (drawing) g.lineTo(x, middle); else g.moveTo(x, middle);
      drawing = true;
    }
    g.stroke();
    g.setLineDash([]);
  }

  function drawEach(pen, a, b) {
    const { g, theme } = pen;
    g.fillStyle = theme.ok;
    g.globalAlpha = b - a > 600 ? 0.4 : 0.75;
    for (const type of [OK, FAIL, INFO]) {
      for (let i = a; i < b; i++) {
        if (run.type[i] !== type || run.depth[i] || run.hidden[i]) continue;
        const x = pen.x(run.start[i]), middle = y(run.log[i]);
        if (type === FAIL) cross(g, x, middle, 3, theme.fail);
        else if (type === INFO) triangle(g, x, middle, 3.6, theme.info);
        else { g.beginPath(); g.arc(x, middle, 1.7, 0, 7); g.fill(); }
      }
      g.globalAlpha = 1;
    }
  }

  return {
    name: "latency",
    summary: () => `half of the ok operations took at most ${lasting(quantileOf(run, 0.5))}, 99 % of them at most ${lasting(quantileOf(run, 0.99))}`,
    title: run.coarse ? "Latency around anomalies" : "Latency",
    single: true,
    legend: [["dot", "ok"], ["cross", "fail"], ["triangle", "info"], ["line", "median of ok"], ["dashes", "99th percentile"]],
    height: () => tall,
    draw(pen) {
      for (let log = Math.ceil(low); log <= high; log++) {
        pen.label(lasting(10 ** log), y(log));
        pen.rule(Math.round(y(log)));
      }
      const [a, b] = [firstAtLeast(run.start, pen.from), firstAtLeast(run.start, pen.to)];
      const [columns, counts] = grid(pen, a, b);
      pen.clipped(() => {
        if (b - a > (pen.right - pen.left) * 5) drawCloud(pen, columns, counts); else drawEach(pen, a, b);
        if (b - a < 500) return;
        line(pen, columns, counts[OK], 0.5, []);
        line(pen, columns, counts[OK], 0.99, [4, 2.5]);
      });
    },
    describe(pen, x, at) {
      const [a, b] = [firstAtLeast(run.start, pen.us(x - 6)), firstAtLeast(run.start, pen.us(x + 6))];
      const found = [];
      let fail = 0, info = 0, near = -1, distance = 8;
      for (let i = a; i < b; i++) {
        if (run.depth[i] || run.hidden[i] || run.type[i] === OPEN) continue;
        if (run.type[i] === OK) found.push(run.took[i]); else if (run.type[i] === FAIL) fail++; else info++;
        const away = Math.hypot(pen.x(run.start[i]) - x, y(run.log[i]) - at);
        if (away < distance) { distance = away; near = i; }
      }
      if (near >= 0 && found.length + fail + info < 12) return { text: describeOperation(run, near), operation: near };
      if (!(found.length + fail + info)) return null;
      found.sort((p, q) => p - q);
      const quantile = (share) => lasting(found[Math.min(found.length - 1, Math.floor(found.length * share))]);
      const times = found.length ? `median ${quantile(0.5)}, 99 % ${quantile(0.99)}, slowest ${quantile(1)}\n` : "";
      return { text: `around ${seconds(pen.us(x), (pen.to - pen.from) / 1000)} s\n${times}${outcomes(found.length, fail, info)}` };
    },
  };
}

function cross(g, x, y, r, color) {
  g.strokeStyle = color;
  g.lineWidth = Math.min(1.4, 0.5 + r / 3);
  g.beginPath();
  g.moveTo(x - r, y - r); g.lineTo(x + r, y + r);
  g.moveTo(x + r, y - r); g.lineTo(x - r, y + r);
  g.stroke();
}

function triangle(g, x, y, r, color) {
  g.strokeStyle = color;
  g.lineWidth = Math.min(1.3, 0.5 + r / 4);
  g.beginPath();
  g.moveTo(x, y - r); g.lineTo(x + r, y + r * 0.8); g.lineTo(x - r, y + r * 0.8);
  g.closePath();
  g.stroke();
}

// A quantile of the latency of ok operations, estimated from a thousand of them.
function quantileOf(run, share) {
  const found = [], every = Math.max(1, Math.floor(run.count / 1000));
  for (let i = 0; i < run.count; i += every) if (run.type[i] === OK && !run.depth[i]) found.push(run.took[i]);
  found.sort((p, q) => p - q);
  return found.length ? found[Math.min(found.length - 1, Math.floor(found.length * share))] : 0;
}

function throughputPanel(run) {
  const tall = 110;
  function buckets(pen) {
    const isCoarse = run.coarse && !run.stretch(pen.from, pen.to);
    const fine = Math.max(roundStep(pen.to - pen.from, (pen.right - pen.left) / 5), 1);
    const width = isCoarse ? Math.ceil(fine / run.coarse.width) * run.coarse.width : fine;
    const first = Math.floor(pen.from / width) * width;
    const count = Math.ceil((pen.to - first) / width) + 1;
    const to = first + count * width;
    if (isCoarse) return { width, first, count, ...tallyBins(run, { from: first, to }, count) };
    const range = [firstAtLeast(run.start, first), firstAtLeast(run.start, to)];
    return { width, first, count, ...tally(run, range, { from: first, to }, count, count, (i, k) => (run.hidden[i] ? -1 : k)) };
  }
  return {
    name: "throughput",
    summary: () => `${lasting(run.span[1] - run.span[0])} in all, ${countsOf(run)}`,
    title: "Operations per second",
    legend: [["step", "ok"], ["pattern", "fail"], ["info", "info"]],
    height: () => tall,
    draw(pen) {
      const { g, theme } = pen;
      const { width, first, count, counts, most } = buckets(pen);
      const rate = (most / width) * 1e6, up = (n) => ((tall - 12) * n) / most;
      scale(pen, roundStep(rate, 3), rate, tall, 12, (value) => String(+value.toPrecision(6)));
      pen.clipped(() => {
        for (let k = 0; k < count; k++) {
          const x = Math.max(0, pen.x(first + k * width)), wide = Math.max(1, Math.min(pen.width, pen.x(first + (k + 1) * width)) - x - 0.5);
          let base = tall;
          [theme.ok, theme.fail, theme.info].forEach((color, type) => {
            const high = up(counts[type][k]);
            if (!high) return;
            g.fillStyle = type === OK ? theme.read : theme.surface;
            g.fillRect(x, base - high, wide, high);
            g.fillStyle = type === FAIL ? patternFill("kill", color) : type === INFO ? patternFill("partition", color) : theme.read;
            g.fillRect(x, base - high, wide, high);
            g.fillStyle = color;
            g.fillRect(x, base - high, wide, Math.min(1.5, high));
            base -= high;
          });
        }
      });
    },
    describe(pen, x) {
      const { width, first, count, counts } = buckets(pen);
      const k = Math.floor((pen.us(x) - first) / width);
      if (k < 0 || k >= count) return null;
      const rate = (n) => `${+((n / width) * 1e6).toPrecision(3)}/s`;
      return { text: `${seconds(first + k * width, width)} s, over ${lasting(width)}\n${rate(counts[0][k])} ok (${counts[0][k]})\n${rate(counts[1][k])} fail (${counts[1][k]})\n${rate(counts[2][k])} info (${counts[2][k]})` };
    },
  };
}

// Grid lines from 0 to `most`, which is `top` pixels below the upper edge. `name` returns the label of a value.
function scale(pen, step, most, tall, top, name) {
  for (let value = 0; value <= most * 1.001; value += step) {
    const y = Math.round(tall - ((tall - top) * value) / most);
    pen.label(name(value), Math.max(6, Math.min(tall - 6, y)));
    pen.rule(Math.min(tall - 1, y));
  }
}
