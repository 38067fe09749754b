// A stack of panels over one time axis, with zooming, panning and selecting by mouse and keyboard.

const GUTTER = 104, MARGIN = 16;
const SHORTEST_US = 20;
const AROUND_US = 100_000; // The view around a single operation reaches at least this far to each side.

// What a panel draws with: a canvas context in CSS pixels, and the conversion between time and pixels.
class Pen {
  constructor(g, width, height, view, theme) {
    Object.assign(this, { g, width, height, theme, from: view[0], to: view[1] });
    this.left = GUTTER;
    this.right = Math.max(GUTTER + 40, width - MARGIN);
    this.scale = (this.right - this.left) / (this.to - this.from);
  }
  x(us) { return this.left + (us - this.from) * this.scale; }
  us(x) { return this.from + (x - this.left) / this.scale; }

  // Draws only between the gutter and the right margin.
  clipped(draw) {
    this.g.save();
    this.g.beginPath();
    this.g.rect(this.left, 0, this.right - this.left, this.height);
    this.g.clip();
    draw();
    this.g.restore();
  }
  label(text, y, { color = this.theme.soft } = {}) {
    this.g.font = `11px ${this.theme.sans}`;
    this.text(fitted(this.g, text, GUTTER - 20), this.left - 8, y, { color, align: "right" });
  }
  // A horizontal line of the grid.
  rule(y, thickness = 1) {
    this.g.fillStyle = this.theme.line;
    this.g.fillRect(this.left, y, this.right - this.left, thickness);
  }
  text(text, x, y, style = {}) {
    const { g } = this;
    g.font = `${style.weight || ""} ${style.size || 11}px ${style.mono ? this.theme.mono : this.theme.sans}`;
    g.textAlign = style.align || "left";
    g.textBaseline = "middle";
    if (style.halo) {
      g.strokeStyle = style.halo;
      g.lineWidth = 3;
      g.lineJoin = "round";
      g.strokeText(text, x, y);
    }
    g.fillStyle = style.color || this.theme.ink;
    g.fillText(text, x, y);
  }
}

function fitted(g, text, width) {
  if (g.measureText(text).width <= width) return text;
  let short = text;
  while (short && g.measureText(short + "…").width > width) short = short.slice(0, -1);
  return short + "…";
}

// Returns the colours and fonts of the page. The colours depend on the colour scheme, so the browser computes them for an element.
function readTheme() {
  const probe = document.body.appendChild(document.createElement("i"));
  const style = getComputedStyle(probe);
  const theme = { sans: style.getPropertyValue("--sans"), mono: style.getPropertyValue("--mono") };
  for (const name of ["surface", "ink", "soft", "faint", "line", "strong-line", "ok", "read", "fail", "info",
    "invalid", "partition", "kill", "power", "disk", "pause", "clock", "network", "membership", "custom", "other", "shade", "phase", "focus"]) {
    probe.style.color = `var(--${name})`;
    theme[name] = style.color;
  }
  probe.remove();
  return theme;
}

function seconds(us, step = 1) {
  const digits = Math.min(6, Math.max(0, Math.ceil(-Math.log10(step / 1e6) - 1e-9)));
  return (us / 1e6).toFixed(digits);
}

function lasting(us) {
  const trimmed = (amount) => (amount >= 20 ? Math.round(amount).toString() : String(+amount.toPrecision(3)));
  if (us >= 7.2e9) return `${trimmed(us / 3.6e9)} h`;
  if (us >= 1e6) return `${trimmed(us / 1e6)} s`;
  if (us >= 1e3) return `${trimmed(us / 1e3)} ms`;
  return `${trimmed(us)} µs`;
}

// A round step (1, 2 or 5 times a power of ten) that divides `span` into about `count` parts.
function roundStep(span, count) {
  const rough = span / Math.max(1, count);
  const power = 10 ** Math.floor(Math.log10(rough));
  return [1, 2, 5, 10].map((m) => m * power).find((step) => step >= rough) || 10 * power;
}

class Stack {
  // `controls` are added to the buttons. `onSelect` and `onShow` are called when the selection or the view changes.
  constructor(root, run, panels, controls, onSelect, onShow) {
    Object.assign(this, { root, run, panels, onSelect, onShow });
    this.home = this.clamped(run.span);
    this.view = [...this.home];
    this.theme = readTheme();
    this.selected = -1;
    this.fault = -1;
    this.cited = -1;
    this.frame = 0;
    this.build(controls);
    this.listen();
    this.redraw();
  }

  clamped([from, to]) {
    const [first, last] = this.run.span;
    const pad = (last - first) * 0.01 + 1;
    const length = Math.min(Math.max(to - from, SHORTEST_US), last - first + 2 * pad);
    const start = Math.min(Math.max(from, first - pad), last + pad - length);
    return [start, start + length];
  }

  build(controls) {
    this.root.tabIndex = 0;
    this.root.setAttribute("role", "group");
    this.root.setAttribute("aria-label", "Charts over time. Arrow keys move, plus and minus zoom, Home resets the view, N and P select operations, F and Shift+F select faults.");
    const button = (text, title, act) => {
      const made = node("button", { type: "button", title, "aria-label": title }, text);
      made.addEventListener("click", act);
      return made;
    };
    this.range = node("span", { class: "range", "aria-live": "polite" });
    const tools = node("div", { class: "tools" },
      button("−", "Zoom out (−)", () => this.zoom(2)),
      button("+", "Zoom in (+)", () => this.zoom(0.5)),
      button("←", "Earlier (left arrow)", () => this.pan(-0.25)),
      button("→", "Later (right arrow)", () => this.pan(0.25)),
      button("Fit", "Reset the view (Home)", () => this.show(this.home)),
      ...controls,
    );
    tools.append(this.range, node("span", { class: "keys" }, "drag or Ctrl+wheel: zoom · ← →: move · Home: reset · N P: next and previous operation · F: next fault"));
    this.root.append(tools);
    this.views = [];
    for (const panel of this.panels) {
      const canvas = node("canvas", { role: "img" });
      const box = node("div", { class: `panel ${panel.name}` });
      if (panel.title) {
        const heading = node("h4", {}, panel.title);
        for (const [sign, text, style] of panel.legend || []) heading.append(node("span", { class: "legend" }, drawnSign(sign, style), text));
        box.append(heading);
      }
      box.append(canvas);
      this.root.append(box);
      this.views.push({ panel, canvas });
    }
    this.crosshair = node("div", { class: "crosshair", hidden: "" });
    this.selection = node("div", { class: "selection", hidden: "" });
    this.root.append(this.crosshair, this.selection);
  }

  listen() {
    new ResizeObserver(() => { if (this.root.clientWidth !== this.drawnWidth) this.resize(); }).observe(this.root);
    for (const view of this.views) this.point(view);
    addEventListener("pointerdown", ({ pointerType }) => { if (pointerType !== "mouse") this.unhover(); });
    this.root.addEventListener("keydown", (event) => this.key(event));
  }

  point(view) {
    const { canvas, panel } = view;
    let drag = null;
    const at = (event) => {
      const box = canvas.getBoundingClientRect();
      return [event.clientX - box.left, event.clientY - box.top];
    };
    canvas.addEventListener("pointerdown", (event) => {
      if (event.button !== 0) return;
      drag = { from: at(event)[0], moved: false };
      if (event.pointerType === "mouse") canvas.setPointerCapture(event.pointerId);
    });
    canvas.addEventListener("pointermove", (event) => {
      const [x, y] = at(event);
      if (drag && event.pointerType === "mouse") {
        drag.moved ||= Math.abs(x - drag.from) > 4;
        if (drag.moved) this.stretch(view, drag.from, x);
      }
      if (event.pointerType === "mouse") this.hover(view, x, y, event);
    });
    canvas.addEventListener("pointerup", (event) => {
      const [x, y] = at(event);
      this.selection.hidden = true;
      if (drag && drag.moved) {
        const pen = this.pen(view);
        this.show([pen.us(Math.min(x, drag.from)), pen.us(Math.max(x, drag.from))]);
      } else if (drag) {
        this.click(view, x, y);
        // A finger cannot hover, so a tap shows the tooltip of all that has no details.
        if (event.pointerType !== "mouse" && Math.max(this.selected, this.fault, this.cited) < 0) this.hover(view, x, y, event);
      }
      drag = null;
    });
    canvas.addEventListener("pointercancel", () => { drag = null; this.selection.hidden = true; });
    canvas.addEventListener("pointerleave", ({ pointerType }) => { if (pointerType === "mouse") this.unhover(); });
    canvas.addEventListener("dblclick", () => this.show(this.home));
    canvas.addEventListener("wheel", (event) => {
      const sideways = Math.abs(event.deltaX) > Math.abs(event.deltaY) || event.shiftKey;
      if (!event.ctrlKey && !event.metaKey && !sideways) return;
      event.preventDefault();
      if (sideways && !event.ctrlKey && !event.metaKey) this.pan((event.deltaX || event.deltaY) / 800);
      else this.zoom(2 ** (event.deltaY / 200), panel.whole ? undefined : this.pen(view).us(at(event)[0]));
    }, { passive: false });
  }

  stretch(view, from, to) {
    const offset = view.canvas.getBoundingClientRect().left - this.root.getBoundingClientRect().left - this.root.clientLeft;
    this.selection.hidden = false;
    this.selection.style.left = `${offset + Math.max(GUTTER, Math.min(from, to))}px`;
    this.selection.style.width = `${Math.abs(to - from)}px`;
  }

  hover(view, x, y, event) {
    const box = this.root.getBoundingClientRect();
    const pen = this.pen(view);
    this.crosshair.hidden = x < pen.left || x > pen.right || Boolean(view.panel.whole);
    this.crosshair.style.left = `${event.clientX - box.left - this.root.clientLeft}px`;
    const found = x >= pen.left && x <= pen.right ? view.panel.describe(pen, x, y) : null;
    if (found) tooltip.show(found.text, event.clientX, event.clientY); else tooltip.hide();
  }

  unhover() {
    this.crosshair.hidden = true;
    tooltip.hide();
  }

  click(view, x, y) {
    this.root.focus({ preventScroll: true });
    const pen = this.pen(view);
    if (view.panel.whole) {
      const half = (this.view[1] - this.view[0]) / 2;
      this.show([pen.us(x) - half, pen.us(x) + half]);
      return;
    }
    const found = view.panel.describe(pen, x, y);
    if (found?.view) this.show(found.view);
    this.select(found?.operation ?? -1, found?.fault ?? -1, found?.cited ?? -1);
  }

  // `cited` is the position of a probe in `run.cited`.
  select(operation, fault = -1, cited = -1) {
    Object.assign(this, { selected: operation, fault, cited });
    this.onSelect(operation, fault, cited);
    this.redraw();
  }

  key(event) {
    if (event.target.closest("input, select") || event.ctrlKey || event.metaKey || event.altKey) return;
    const far = event.shiftKey ? 0.8 : 0.15;
    const acts = {
      ArrowLeft: () => this.pan(-far),
      ArrowRight: () => this.pan(far),
      "+": () => this.zoom(0.5),
      "=": () => this.zoom(0.5),
      "-": () => this.zoom(2),
      "_": () => this.zoom(2),
      Home: () => this.show(this.home),
      Escape: () => this.select(-1),
      n: () => this.step(1),
      p: () => this.step(-1),
      F: () => this.stepFault(-1),
      f: () => this.stepFault(1),
    };
    const act = acts[event.key] || acts[event.key.toLowerCase()];
    if (!act) return;
    event.preventDefault();
    act();
  }

  // Selects the next or previous fault, and shows its details.
  stepFault(direction) {
    const { faults } = this.run;
    if (!faults.length) return;
    let chosen = this.fault + direction;
    if (this.fault < 0) {
      // Start with the first fault in view, or the last one before it.
      const next = faults.findIndex((f) => f.from >= this.view[0]);
      chosen = direction > 0 && next >= 0 ? next : (next < 0 ? faults.length : next) - 1;
    }
    if (chosen < 0 || chosen >= faults.length) return;
    this.reveal(faults[chosen].from);
    this.select(-1, chosen);
  }

  // Selects the next or previous operation of the same swimlane. If no operation is selected, searches all swimlanes.
  step(direction) {
    const { run } = this;
    if (!run.count) return;
    let i = this.selected;
    if (i < 0) {
      i = firstAtLeast(run.start, this.view[0]) - (direction > 0 ? 1 : 0);
      do i += direction; while (i >= 0 && i < run.count && run.hidden[i]);
    } else {
      const swimlane = run.swimlane[i];
      do i += direction; while (i >= 0 && i < run.count && (run.swimlane[i] !== swimlane || run.hidden[i]));
    }
    if (i < 0 || i >= run.count) return;
    this.reveal(run.start[i]);
    this.select(i);
  }

  // Selects an operation, and zooms in so far that it has its own bar.
  zoomTo(i) {
    const margin = Math.max(AROUND_US, this.run.took[i]);
    this.show([this.run.start[i] - margin, this.run.start[i] + this.run.took[i] + margin]);
    this.select(i);
  }

  zoomToCited(position) {
    const { at, to } = this.run.cited[position];
    this.show([at - AROUND_US, to + AROUND_US]);
    this.select(-1, -1, position);
  }

  // Moves the view to this time, unless it is in view already.
  reveal(us) {
    const [from, to] = this.view, half = (to - from) / 2;
    if (us < from || us > to) this.view = this.clamped([us - half, us + half]);
  }

  pan(share) {
    const by = (this.view[1] - this.view[0]) * share;
    this.show([this.view[0] + by, this.view[1] + by]);
  }

  zoom(factor, around = (this.view[0] + this.view[1]) / 2) {
    this.show([around - (around - this.view[0]) * factor, around + (this.view[1] - around) * factor]);
  }

  show(view) {
    this.view = this.clamped(view);
    tooltip.hide();
    this.onShow();
    this.redraw();
  }

  resize() {
    for (const view of this.views) view.width = 0;
    this.redraw();
  }

  redraw() {
    const [from, to] = this.view;
    const step = (to - from) / 1000;
    this.range.textContent = `${seconds(from, step)} to ${seconds(to, step)} s (${lasting(to - from)})`;
    this.frame ||= requestAnimationFrame(() => this.draw());
  }

  // Draws all panels, also those out of sight, because a picture of the whole page does not scroll to them.
  draw() {
    cancelAnimationFrame(this.frame);
    this.frame = 0;
    this.drawnWidth = this.root.clientWidth;
    for (const view of this.views) {
      this.size(view);
      const pen = this.pen(view);
      pen.g.clearRect(0, 0, pen.width, pen.height);
      if (!view.panel.whole) this.backdrop(pen, view.panel);
      if (view.panel.single && this.run.coarse) this.veil(pen);
      view.panel.draw(pen, this);
      if (!view.panel.whole) this.foreground(pen, view.panel);
    }
  }

  size(view) {
    const width = view.canvas.clientWidth || this.root.clientWidth;
    const height = view.panel.height(width);
    const ratio = window.devicePixelRatio || 1;
    if (view.width === width && view.height === height && view.ratio === ratio) return;
    Object.assign(view, { width, height, ratio });
    view.canvas.setAttribute("aria-label", `${view.panel.title || "Time"}: ${view.panel.summary()}`);
    view.canvas.style.height = `${height}px`;
    view.canvas.width = Math.round(width * ratio);
    view.canvas.height = Math.round(height * ratio);
    view.canvas.getContext("2d").setTransform(ratio, 0, 0, ratio, 0, 0);
  }

  pen(view) {
    const shown = view.panel.whole ? this.home : this.view;
    return new Pen(view.canvas.getContext("2d"), view.width, view.height, shown, this.theme);
  }

  // The background: phases, faults, and the lines of the time axis.
  backdrop(pen, panel) {
    const { g, theme } = pen;
    pen.clipped(() => {
      for (const [name, from, to] of this.run.phases) {
        if (name === "safety" || to < pen.from || from > pen.to) continue;
        g.fillStyle = theme.phase;
        g.fillRect(pen.x(from), 0, (to - from) * pen.scale, pen.height);
      }
      if (!panel.ownFaults) {
        g.fillStyle = theme.shade;
        for (const fault of this.run.faults) {
          const to = fault.to === null ? this.run.span[1] : fault.to;
          if (fault.merged || to < pen.from || fault.from > pen.to) continue;
          g.fillRect(pen.x(fault.from), 0, Math.max(1, (to - fault.from) * pen.scale), pen.height);
        }
      }
      const step = roundStep(pen.to - pen.from, (pen.right - pen.left) / 110);
      g.fillStyle = theme.line;
      for (let us = Math.ceil(pen.from / step) * step; us <= pen.to; us += step) g.fillRect(Math.round(pen.x(us)), 0, 1, pen.height);
      g.fillStyle = theme["strong-line"];
      for (const [, from] of this.run.phases) {
        if (from > pen.from && from < pen.to) g.fillRect(Math.round(pen.x(from)), 0, 1, pen.height);
      }
    });
  }

  // Hatches the time in which the report of a long run lacks operations.
  veil(pen) {
    const edges = [-Infinity, ...this.run.coarse.stretches.flat(), Infinity].map((us) => Math.min(pen.right, Math.max(pen.left, pen.x(us))));
    pen.g.fillStyle = patternFill("partition", pen.theme.line);
    for (let i = 0; i < edges.length; i += 2) pen.g.fillRect(edges[i], 0, edges[i + 1] - edges[i], pen.height);
  }

  foreground(pen, panel) {
    if (panel.name === "axis") return;
    pen.clipped(() => {
      pen.g.strokeStyle = pen.theme.ink;
      pen.g.globalAlpha = 0.45;
      pen.g.lineWidth = 1;
      pen.g.setLineDash([2, 3]);
      pen.g.beginPath();
      for (const mark of this.run.witness) {
        const x = Math.round(pen.x(mark.at)) + 0.5;
        pen.g.moveTo(x, 0);
        pen.g.lineTo(x, pen.height);
      }
      pen.g.stroke();
      pen.g.globalAlpha = 1;
      pen.g.fillStyle = pen.theme.focus;
      if (this.cited >= 0) pen.g.fillRect(pen.x(this.run.cited[this.cited].at) - 1, 0, 2, pen.height);
    });
  }

  retheme() {
    this.theme = readTheme();
    this.redraw();
  }
}

const tooltip = {
  box: null,
  show(text, x, y) {
    this.box ||= document.body.appendChild(node("div", { class: "tooltip", role: "status" }));
    this.box.hidden = false;
    this.box.textContent = text;
    const { width, height } = this.box.getBoundingClientRect();
    this.box.style.left = `${x + 16 + width > innerWidth ? Math.max(4, x - 16 - width) : x + 16}px`;
    this.box.style.top = `${y + 16 + height > innerHeight ? Math.max(4, y - 16 - height) : y + 16}px`;
  },
  hide() { if (this.box) this.box.hidden = true; },
};
