// Reads the operations into typed arrays with one entry per operation (see client_operations.py).

const OK = 0, FAIL = 1, INFO = 2, OPEN = 3;
const TYPE_NAMES = ["ok", "fail", "info", "info (no response)"];

async function readRun(text) {
  const run = await inflate(text);
  const n = run.count;
  for (const name of ["type", "depth"]) run[name] = Uint8Array.from(run[name]);
  for (const name of ["swimlane", "f", "error"]) run[name] = Uint16Array.from(run[name]);
  for (const name of ["key", "node"]) run[name] = Uint32Array.from(run[name]);
  const processes = run.process, gaps = run.start, lines = run.line;
  run.process = (i) => run.processes[processes[i]];

  // Times are microseconds since the start of the run. `reach` is the latest end of this and all earlier operations.
  run.start = new Float64Array(n);
  run.took = Float64Array.from(run.took);
  run.end = new Float64Array(n);
  run.reach = new Float64Array(n);
  run.log = new Float32Array(n);
  run.line = new Float64Array(n);
  let start = 0, line = 0, reach = -Infinity;
  for (let i = 0; i < n; i++) {
    start += gaps[i];
    line += lines[i];
    const end = run.type[i] === OPEN ? run.span[1] : start + run.took[i];
    run.start[i] = start;
    run.end[i] = end;
    run.reach[i] = reach = Math.max(reach, end);
    run.log[i] = Math.log10(Math.max(1, run.took[i]));
    run.line[i] = line;
  }

  // The range of operations that may overlap with [from, to].
  run.touching = (from, to) => [firstAtLeast(run.reach, from), firstAtLeast(run.start, to + 1e-9)];
  // The stretch of a long run that contains [from, to], and in which no operation is left out.
  run.stretch = (from, to) => run.coarse.stretches.find(([first, last]) => first <= from && to <= last);
  run.nested = run.depth.some((d) => d > 0);
  return run;
}

function firstAtLeast(sorted, value) {
  let low = 0, high = sorted.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (sorted[middle] < value) low = middle + 1; else high = middle;
  }
  return low;
}
