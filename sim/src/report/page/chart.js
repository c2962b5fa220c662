// Draws the timeline as rows over one time range. The layout is kept for hit testing.
const LEFT = 118;
const RIGHT = 12;
const LINES_MAX = 4000;

const canvas = element('canvas');
const context = canvas.getContext('2d');
let width = 0, height = 0, rows = [], drawn = { marks: 0, messages: 0, matching: 0 };

const x = (at) => LEFT + (at - view.from) / (view.until - view.from) * (width - LEFT - RIGHT);
const timeAt = (px) => view.from + (px - LEFT) / (width - LEFT - RIGHT) * (view.until - view.from);
const inView = (from, until) => until >= view.from && from <= view.until;

const pairs = [...new Set(run.bands.filter((band) => band.other !== null).map(pairOf))].sort();
function pairOf(band) {
  return Math.min(band.node, band.other) + ' – ' + Math.max(band.node, band.other);
}

// The states of each node, as time spans.
const nodeStates = Object.fromEntries(run.nodes.map((node) => {
  const turns = run.state_changes.filter((turn) => turn[1] === node);
  return [node, turns.map(([at, , state, why], i) => ({ from: at, until: turns[i + 1] ? turns[i + 1][0] : END, state, why }))];
}));

// The leaders over time: from the controller's updates, or for the metadata log from the replicas' roles.
function leaderships(partition) {
  const list = [];
  const push = (at, leader, epoch) => {
    const last = list.at(-1);
    if (last && last.leader === leader && last.epoch === epoch) return;
    if (last) last.until = Math.min(last.until, at);
    list.push({ from: at, until: END, leader, epoch });
  };
  if (partition.decided.length) {
    for (const [at, leader, epoch] of partition.decided) push(at, leader, epoch);
    return list;
  }
  const turns = [];
  for (const [node, points] of Object.entries(partition.replicas)) {
    points.forEach((point, i) => {
      const led = i > 0 && points[i - 1][1] === 3;
      if (point[1] === 3 && (!led || points[i - 1][2] !== point[2])) turns.push([point[0], Number(node), point[2]]);
      else if (point[1] !== 3 && led) turns.push([point[0], -1, points[i - 1][2], Number(node)]);
    });
  }
  turns.sort((a, b) => a[0] - b[0]);
  for (const [at, leader, epoch, was] of turns) {
    if (leader >= 0 || (list.at(-1) && list.at(-1).leader === was)) push(at, leader, epoch);
  }
  return list;
}

function layout() {
  rows = [];
  let top = 0;
  const row = (kind, size, more = {}) => { rows.push({ kind, top, size, ...more }); top += size; };
  row('axis', 22);
  const lane = view.messages ? Math.max(34, 190 / run.nodes.length) : 24;
  for (const node of run.nodes) row('node', lane, { node, label: 'node ' + node });
  if (view.messages) row('outside', 20, { label: 'clients' });
  for (const pair of pairs) row('pair', 13, { pair, label: 'network ' + pair });
  const partition = run.partitions[view.partition];
  if (partition) {
    row('gap', 8);
    row('leaders', 20, { partition, label: 'leader, epoch' });
    if (partition.decided.length) {
      for (const node of Object.keys(partition.replicas).map(Number)) row('isr', 11, { partition, node, label: 'ISR: node ' + node });
    }
    row('gap', 6);
    row('curves', 210, { partition, label: partition.name });
  }
  if (view.clients) {
    row('gap', 8);
    run.lanes.forEach((label, lane) => row('clients', 11, { lane, label }));
  }
  row('gap', 4);
  height = top;
}

function draw() {
  layout();
  const ratio = window.devicePixelRatio || 1;
  width = canvas.parentElement.clientWidth;
  canvas.style.height = height + 'px';
  canvas.width = width * ratio;
  canvas.height = height * ratio;
  context.setTransform(ratio, 0, 0, ratio, 0, 0);
  context.fillStyle = colors.paper;
  context.fillRect(0, 0, width, height);
  drawn = { marks: 0, messages: 0, matching: 0 };
  placedLabels = [];
  drawGrid();
  context.save();
  context.beginPath();
  context.rect(LEFT, 0, width - LEFT - RIGHT, height);
  context.clip();
  const draws = { node: drawNode, pair: drawPair, leaders: drawLeaders, isr: drawInSync, curves: drawCurves, clients: drawOperations };
  for (const row of rows) if (draws[row.kind]) draws[row.kind](row);
  if (view.messages) drawMessages();
  drawCursors();
  context.restore();
  drawLabels();
}

function drawGrid() {
  const span = view.until - view.from;
  const rough = span / Math.max(2, (width - LEFT) / 110);
  const unit = 10 ** Math.floor(Math.log10(rough));
  const step = [1, 2, 5, 10].map((n) => n * unit).find((n) => n >= rough);
  context.font = '11px system-ui, sans-serif';
  context.textAlign = 'center';
  for (let at = Math.ceil(Math.max(view.from, 0) / step) * step; at <= view.until; at += step) {
    context.fillStyle = colors.line;
    context.fillRect(x(at), 18, 1, height);
    context.fillStyle = colors.faint;
    const meets = run.found && Math.abs(x(at) - x(run.found.at)) < 90 && x(run.found.at) <= width;
    if (x(at) > LEFT + 14 && !meets) context.fillText(seconds(at), Math.min(x(at), width - 30), 13);
  }
}

function drawLabels() {
  context.textAlign = 'right';
  for (const row of rows.filter((row) => row.label)) {
    const small = row.size < 14;
    context.font = (small ? '10px' : '12px') + ' system-ui, sans-serif';
    context.fillStyle = row.node ? nodeColor(row.node) : colors.faint;
    const at = row.kind === 'curves' ? row.top + 14 : row.top + row.size / 2 + (small ? 3.5 : 4);
    if (row.kind === 'curves') context.font = 'bold 12px system-ui, sans-serif';
    context.fillText(row.label.length > 20 ? row.label.slice(0, 19) + '…' : row.label, LEFT - 8, at, LEFT - 12);
  }
}

// Draws a time span in a row, at least `least` pixels wide.
function drawSpan(from, until, top, size, color, least = 1) {
  const left = Math.max(x(from), LEFT - 2), right = Math.min(x(until), width);
  context.fillStyle = color;
  context.fillRect(left, top, Math.max(right - left, least), size);
  drawn.marks++;
}

// Labels a span, if there is room. An outline keeps the text readable on any background.
function labelSpan(text, from, until, top, color, outline) {
  const left = Math.max(x(from), LEFT), room = Math.min(x(until), width - RIGHT) - left - 6;
  if (room < 12) return;
  context.font = '11px system-ui, sans-serif';
  context.textAlign = 'left';
  const size = context.measureText(text).width;
  if (size > room || !isFree(left + 4, top, size)) return;
  write(text, left + 4, top, color, outline);
}

function write(text, left, top, color, outline) {
  if (outline) {
    context.strokeStyle = outline;
    context.lineWidth = 3;
    context.lineJoin = 'round';
    context.strokeText(text, left, top);
  }
  context.fillStyle = color;
  context.fillText(text, left, top);
}

// The labels drawn so far. `isFree` reserves the space if no label overlaps it.
let placedLabels = [];
function isFree(left, top, size) {
  if (placedLabels.some((other) => Math.abs(other.top - top) < 10 && left < other.right + 4 && other.left < left + size + 4)) return false;
  placedLabels.push({ left, top, right: left + size });
  return true;
}

// The bar of a node within its lane.
const bar = (row) => ({ top: row.top + (row.size - 18) / 2, size: 18 });

function drawNode(row) {
  const { top, size } = bar(row);
  for (const period of nodeStates[row.node]) {
    if (inView(period.from, period.until)) drawSpan(period.from, period.until, top, size, colors[period.state]);
  }
  for (const band of run.bands) {
    if (band.node !== row.node || band.other !== null || !inView(band.from, band.until)) continue;
    const isPause = band.name === 'paused';
    if (isPause) drawSpan(band.from, band.until, top + 3, size - 3, colors.paused, 2);
    else drawSpan(band.from, band.until, top, band.until > band.from ? 4 : 0, colors.fault, 2);
    if (isPause) labelSpan('paused', band.from, band.until, top + 14, colors.ink);
    else {
      drawMarker(x(band.from), top - 1, colors.fault);
      labelSpan(band.name, band.from, Math.max(band.until, band.from + 90 / (width - LEFT) * (view.until - view.from)), top + 14, colors.ink, colors.paper);
    }
  }
  for (const period of nodeStates[row.node]) {
    if (period.state === 'down' && inView(period.from, period.from)) drawCross(x(period.from), top + size / 2);
    if (period.state !== 'up' && inView(period.from, period.until)) labelSpan(period.state, period.from, period.until, top + 14, period.state === 'down' ? '#fff' : colors.ink);
  }
}

function drawMarker(at, top, color) {
  context.fillStyle = color;
  context.beginPath();
  context.moveTo(at - 4, top - 2);
  context.lineTo(at + 4, top - 2);
  context.lineTo(at, top + 5);
  context.fill();
  drawn.marks++;
}

function drawCross(at, middle) {
  context.strokeStyle = colors.bad;
  context.lineWidth = 2;
  context.beginPath();
  context.moveTo(at - 4, middle - 5);
  context.lineTo(at + 4, middle + 5);
  context.moveTo(at + 4, middle - 5);
  context.lineTo(at - 4, middle + 5);
  context.stroke();
}

function drawPair(row) {
  context.fillStyle = colors.line;
  context.fillRect(LEFT, row.top + 6, width, 1);
  for (const band of run.bands) {
    if (band.other === null || pairOf(band) !== row.pair || !inView(band.from, band.until)) continue;
    drawSpan(band.from, band.until, row.top + 2, 9, band.name === 'slow' ? colors.info : colors.fault, 2);
    const way = band.name === 'one-way' ? band.node + ' → ' + band.other + ' blocked' : band.name;
    labelSpan(way, band.from, band.until, row.top + 10.5, colors.paper);
  }
}

function drawLeaders(row) {
  for (const led of leaderships(row.partition)) {
    if (!inView(led.from, led.until)) continue;
    const color = led.leader < 0 ? colors.down : nodeColor(led.leader);
    drawSpan(led.from, led.until, row.top + 2, row.size - 4, color);
    drawSpan(led.from, led.from, row.top, row.size, colors.ink);
    labelSpan(led.leader < 0 ? 'no leader' : 'node ' + led.leader + ', epoch ' + led.epoch, led.from, led.until, row.top + 14, colors.paper);
  }
}

function drawInSync(row) {
  const decided = row.partition.decided;
  decided.forEach(([at, , , isr, elr, replicas], i) => {
    const until = decided[i + 1] ? decided[i + 1][0] : END;
    if (!inView(at, until)) return;
    if (isr.includes(row.node)) drawSpan(at, until, row.top + 2, 7, nodeColor(row.node));
    else if (elr.includes(row.node)) { context.globalAlpha = 0.35; drawSpan(at, until, row.top + 2, 7, nodeColor(row.node)); context.globalAlpha = 1; }
    else if (replicas.includes(row.node)) drawSpan(at, until, row.top + 5, 1, colors.faint);
  });
}

// The points in the visible range, and the one before it.
function visible(points) {
  const first = Math.max(lastAt(points, view.from), 0);
  return points.slice(first, lastAt(points, view.until) + 1);
}

function bounds(partition) {
  let low = Infinity, high = -Infinity;
  for (const points of Object.values(partition.replicas)) {
    for (const [, part, , , , end, , mark] of visible(points)) {
      if (part < 2) continue;
      low = Math.min(low, mark, end);
      high = Math.max(high, end, mark);
    }
  }
  if (low > high) return [0, 1];
  const room = Math.max((high - low) * 0.08, 1);
  return [low - room, high + room];
}

let scale = { low: 0, high: 1, top: 0, size: 1 };
const y = (offset) => scale.top + scale.size - (offset - scale.low) / (scale.high - scale.low) * scale.size;

function drawCurves(row) {
  const [low, high] = bounds(row.partition);
  scale = { low, high, top: row.top + 4, size: row.size - 8 };
  context.fillStyle = colors.panel;
  context.fillRect(LEFT, row.top, width - LEFT - RIGHT, row.size);
  context.font = '10px system-ui, sans-serif';
  context.textAlign = 'left';
  const unit = 10 ** Math.floor(Math.log10((high - low) / 2));
  const step = Math.max(1, [1, 2, 5, 10].map((n) => n * unit).find((n) => (high - low) / n <= 6) || unit * 10);
  for (let offset = Math.ceil(Math.max(low, 0) / step) * step; offset <= high; offset += step) {
    context.fillStyle = colors.line;
    context.fillRect(LEFT, y(offset), width, 1);
    context.fillStyle = colors.faint;
    context.fillText(offset, LEFT + 3, y(offset) - 2);
  }
  if (run.found && run.found.partition === view.partition) {
    for (const offset of run.found.offsets) {
      if (offset < low || offset > high) continue;
      context.fillStyle = colors.bad;
      context.fillRect(LEFT, y(offset), width, 1);
      context.fillText('offset ' + offset, LEFT + 46, y(offset) - 2);
    }
  }
  for (const [node, points] of Object.entries(row.partition.replicas)) {
    const seen = visible(points);
    drawSteps(seen, 7, nodeColor(node), [5, 3], () => 1.3);
    drawSteps(seen, 5, nodeColor(node), [], (part) => part === 3 ? 2.8 : 1.4);
  }
}

// Draws one curve as steps, and marks truncations.
function drawSteps(points, field, color, dash, weight) {
  points.forEach((point, i) => {
    if (point[1] < 2) return;
    const next = points[i + 1];
    const until = next ? next[0] : Math.min(view.until, END);
    context.strokeStyle = color;
    context.setLineDash(dash);
    context.lineWidth = weight(point[1]);
    context.beginPath();
    context.moveTo(Math.max(x(point[0]), LEFT - 5), y(point[field]));
    context.lineTo(Math.min(x(until), width), y(point[field]));
    if (next && next[1] >= 2) context.lineTo(Math.min(x(until), width), y(next[field]));
    context.stroke();
    drawn.marks++;
    if (field === 5 && next && next[1] >= 2 && next[5] < point[5]) {
      context.setLineDash([]);
      context.strokeStyle = colors.bad;
      context.lineWidth = 2;
      context.beginPath();
      context.arc(x(next[0]), y(next[5]), 4, 0, 7);
      context.stroke();
    }
  });
  context.setLineDash([]);
}

const touches = (operation) => operation[6].some(([key]) => run.keys[key] === view.partition);
const byLane = run.lanes.map((_, lane) => run.operations.filter((operation) => operation[0] === lane));

function drawOperations(row) {
  context.fillStyle = colors.line;
  context.fillRect(LEFT, row.top + 5, width, 1);
  // Skip operations that would repaint the same pixels in the same style.
  let last = '', reached = -1;
  for (const operation of byLane[row.lane]) {
    const until = operation[3] < 0 ? END : operation[3];
    if (!inView(operation[2], until)) continue;
    const matching = touches(operation);
    const look = operation[5] + matching;
    if (look === last && x(until) < reached) continue;
    [last, reached] = [look, Math.max(x(until), x(operation[2]) + 1)];
    context.globalAlpha = matching ? 1 : 0.25;
    drawSpan(operation[2], until, row.top + (matching ? 1 : 3), matching ? 9 : 5, colors[operation[5]], 1.5);
  }
  context.globalAlpha = 1;
}

const middleOf = (end) => {
  const row = end < 0 ? rows.find((row) => row.kind === 'outside') : rows.find((row) => row.node === end && row.kind === 'node');
  return row ? row.top + row.size / 2 : null;
};

let lines = [];
function drawMessages() {
  lines = [];
  for (const message of run.messages) {
    if (message[0] > view.until) break;
    if (!inView(message[0], message[1] < 0 ? message[0] : message[1])) continue;
    if (view.narrow && !message[6].some(([number]) => number === view.partition)) continue;
    const [from, to] = [middleOf(message[2]), middleOf(message[3])];
    if (from === null || to === null) continue;
    drawn.matching++;
    if (lines.length < LINES_MAX) lines.push({ message, from, to });
  }
  for (const { message, from, to } of lines) {
    const lost = message[1] < 0;
    const color = message[2] < 0 ? colors.faint : nodeColor(message[2]);
    const [left, right] = [x(message[0]), lost ? x(message[0]) + 14 : x(message[1])];
    const bottom = lost ? from + (to - from) * 0.4 : to;
    context.strokeStyle = lost ? colors.bad : color;
    context.globalAlpha = lines.length > 400 ? 0.45 : 0.9;
    context.lineWidth = 1.1;
    context.setLineDash(message[5] ? [3, 2] : []);
    context.beginPath();
    context.moveTo(left, from);
    context.lineTo(right, bottom);
    context.stroke();
    context.setLineDash([]);
    if (lost) drawCross(right, bottom); else if (lines.length < 600) drawArrowhead(left, from, right, bottom, color);
    if (lines.length < 40) {
      context.font = '10px system-ui, sans-serif';
      context.textAlign = 'center';
      const text = run.apis[message[4]] + (message[5] ? ' ↩' : ''), half = context.measureText(text).width / 2;
      const [middle, top] = [(left + right) / 2, (from + bottom) / 2 - 2];
      if (isFree(middle - half, top, 2 * half)) write(text, middle, top, colors.ink, colors.paper);
    }
  }
  context.globalAlpha = 1;
  drawn.messages = lines.length;
}

function drawArrowhead(left, top, right, bottom, color) {
  const angle = Math.atan2(bottom - top, right - left);
  context.fillStyle = color;
  context.beginPath();
  context.moveTo(right, bottom);
  context.lineTo(right - 6 * Math.cos(angle - 0.4), bottom - 6 * Math.sin(angle - 0.4));
  context.lineTo(right - 6 * Math.cos(angle + 0.4), bottom - 6 * Math.sin(angle + 0.4));
  context.fill();
}

function drawCursors() {
  if (view.cursor !== null) {
    context.fillStyle = colors.ink;
    context.fillRect(x(view.cursor), 18, 1, height);
  }
  if (!run.found) return;
  context.fillStyle = colors.bad;
  context.fillRect(x(run.found.at) - 1, 0, 2, height);
  context.font = 'bold 11px system-ui, sans-serif';
  const right = x(run.found.at) > (width + LEFT) / 2;
  context.textAlign = right ? 'right' : 'left';
  context.fillText('violation', x(run.found.at) + (right ? -5 : 5), 13);
}
