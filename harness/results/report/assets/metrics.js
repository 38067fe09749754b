// Charts of metrics, and of what each node uses.

function amount(value, unit) {
  if (!value) return "0";
  if (unit === "s") return lasting(value * 1e6);
  if (unit.startsWith("B")) {
    const power = Math.min(4, Math.max(0, Math.floor(Math.log10(value) / 3)));
    return `${+(value / 1000 ** power).toPrecision(3)} ${["", "k", "M", "G", "T"][power]}${unit}`;
  }
  return `${+value.toPrecision(3)}${unit}`;
}

function metricPanel(run, chart) {
  const { at_us: times, values, unit, limit } = chart;
  const tall = 92, base = tall - 2, top = 16;
  const highest = values.reduce((p, q) => Math.max(p, q || 0), 0);
  const near = limit !== null && highest >= limit * 0.6;
  const most = near ? Math.max(highest, limit * 1.05) : highest;
  const y = (value) => base - ((base - top) * value) / most;

  return {
    name: "metric",
    summary: () => `at most ${amount(highest, unit)}`,
    title: chart.title,
    legend: near ? [["limit", `alert above ${amount(limit, unit)}`]] : [],
    height: () => tall,
    draw(pen) {
      const { g, theme } = pen;
      const step = roundStep(most, 4);
      scale(pen, unit === "" ? Math.max(1, step) : step, most, base, top, (value) => amount(value, unit));
      pen.clipped(() => {
        values.forEach((value, i) => {
          const x = pen.x(times[i]), width = (i + 1 < times.length ? pen.x(times[i + 1]) : x + 4) - x;
          g.fillStyle = theme.read;
          if (value) g.fillRect(x, y(value), width + 0.5, base - y(value));
          g.fillStyle = value === null ? theme.soft : theme.ok;
          // Dots mark the times at which no node answered.
          if (value === null) for (let dot = x; dot < x + width; dot += 4) g.fillRect(dot, base - 1.5, 1.5, 1.5);
          else g.fillRect(x, y(value) - 1, width + 0.5, 1.75);
        });
        if (near) {
          g.fillStyle = theme.fail;
          g.fillRect(pen.left, y(limit), pen.right - pen.left, 1);
        }
      });
    },
    describe(pen, x) {
      const us = pen.us(x), i = firstAtLeast(times, us + 1) - 1;
      if (i < 0) return null;
      return { text: `${chart.title} at ${seconds(us, (pen.to - pen.from) / 1000)} s: ${values[i] === null ? "no answer" : amount(values[i], unit)}` };
    },
  };
}

// Each node has its own colour and its own dashes, and keeps them in all charts.
const NODE_COLORS = ["ok", "power", "network", "partition", "clock", "custom", "pause", "kill"];
const NODE_DASHES = [[], [7, 3], [2, 2.5], [9, 3, 2, 3], [4, 4]];

// One quantity with a line for each node (see charts/nodes.py).
function nodesPanel(run, { title, unit, lines, limit }) {
  const tall = 112, base = tall - 6, top = 12;
  const known = lines.flatMap((line) => line.values.filter((value) => value !== null));
  const highest = known.reduce((p, q) => Math.max(p, q), 0), lowest = known.reduce((p, q) => Math.min(p, q), highest);
  const near = limit !== null && highest >= limit * 0.4;
  const most = near ? Math.max(highest, limit * 1.05) : highest;
  const isLog = unit === "s";
  const low = isLog && Math.floor(Math.log10(near ? Math.min(lowest, limit) : lowest));
  const high = isLog && Math.max(low + 1, Math.log10(most));
  const y = (value) => base - (base - top) * (isLog ? (Math.log10(value) - low) / (high - low) : value / most);
  const styles = lines.map(({ node }, i) => {
    const number = run.nodes.includes(node) ? run.nodes.indexOf(node) : run.nodes.length + i;
    return { color: NODE_COLORS[number % NODE_COLORS.length], dash: NODE_DASHES[number % NODE_DASHES.length] };
  });

  return {
    name: "nodes",
    summary: () => `from ${amount(lowest, unit)} to ${amount(highest, unit)}`,
    title,
    legend: [...lines.map((line, i) => ["line", line.node, styles[i]]), ...(near ? [["limit", `limit ${amount(limit, unit)}`]] : [])],
    height: () => tall,
    draw(pen) {
      const { g, theme } = pen;
      if (isLog) {
        for (let log = low; log <= high; log++) {
          pen.label(amount(10 ** log, unit), y(10 ** log));
          pen.rule(Math.round(y(10 ** log)));
        }
      } else scale(pen, Math.max(1, roundStep(most, 4)), most, base, top, (value) => amount(value, unit));
      const stroke = (color, dash, points) => {
        g.strokeStyle = g.fillStyle = color;
        g.setLineDash(dash);
        g.beginPath();
        points.forEach((point, i) => {
          if (!point) return;
          if (points[i - 1]) g.lineTo(...point); else g.moveTo(...point);
          if (!points[i - 1] && !points[i + 1]) g.fillRect(point[0] - 1.5, point[1] - 1.5, 3, 3);
        });
        g.stroke();
      };
      pen.clipped(() => {
        g.lineWidth = 1.4;
        lines.forEach(({ at_us: times, values }, i) => {
          const points = values.map((value, k) => (value === null ? null : [pen.x(times[k]), y(value)]));
          // Dashes along a line that is zoomed to millions of pixels would take long.
          const inView = points.slice(Math.max(0, firstAtLeast(times, pen.from) - 1), firstAtLeast(times, pen.to) + 1);
          stroke(theme[styles[i].color], pen.to - pen.from < (times[1] - times[0]) / 4 ? [] : styles[i].dash, inView);
        });
        if (near) stroke(theme.fail, [7, 4], [[pen.left, y(limit)], [pen.right, y(limit)]]);
      });
    },
    describe(pen, x) {
      const us = pen.us(x);
      const rows = lines.map(({ node, at_us: times, values }) => {
        const after = Math.min(times.length - 1, firstAtLeast(times, us));
        const value = values[after && us - times[after - 1] < times[after] - us ? after - 1 : after];
        return `${node}: ${value === null ? "no answer" : amount(value, unit)}`;
      });
      return { text: `around ${seconds(us, (pen.to - pen.from) / 1000)} s\n${rows.join("\n")}` };
    },
  };
}
