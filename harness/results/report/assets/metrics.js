// Charts of metrics.

function amount(value, unit) {
  if (!value) return "0";
  if (unit === "s") return lasting(value * 1e6);
  if (unit === "B/s") {
    const [divisor, name] = value >= 1e6 ? [1e6, "MB/s"] : value >= 1e3 ? [1e3, "kB/s"] : [1, "B/s"];
    return `${+(value / divisor).toPrecision(3)} ${name}`;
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
