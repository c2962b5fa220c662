// The page around the timeline, and its event handlers.
const make = (tag, text, kind) => {
  const made = document.createElement(tag);
  if (text !== undefined) made.textContent = text;
  if (kind) made.className = kind;
  return made;
};

function renderHeader() {
  const bad = run.violations.length > 0;
  element('title').append('seed ' + run.seed + ', ' + run.nodes.length + (run.nodes.length === 1 ? ' node' : ' nodes') + ' on the ' + run.tier + ' tier',
    make('span', bad ? 'violation' : 'clean', bad ? 'verdict bad' : 'verdict'));
  element('facts').textContent = seconds(END, true) + ' of virtual time, ' + run.events + ' events, trace ' + run.trace;
  element('replay').textContent = run.replay;
  element('commit').textContent = 'at commit ' + run.commit;
  element('copy').onclick = () => navigator.clipboard.writeText(run.replay).then(() => { element('copy').textContent = 'copied'; });
}

function renderViolation() {
  const found = element('found');
  if (!run.found) {
    found.className = 'clean';
    found.textContent = 'No violations: this run is clean.';
    element('go').disabled = true;
    element('story').parentElement.querySelectorAll('h2, .hint').forEach((part) => part.remove());
    return;
  }
  const name = run.found.partition === null ? '' : ', in ' + run.partitions[run.found.partition].name;
  found.append(make('b', 'First violation, at ' + seconds(run.found.at, true) + name), run.found.what);
  run.story.forEach(([at, node, kind, text], number) => {
    const line = make('li', undefined, kind);
    line.tabIndex = 0;
    line.append(make('time', seconds(at, true)), make('span', node < 0 ? '' : 'node ' + node), make('span', kind === 'found' ? 'violation detected' : text));
    if (node > 0) line.children[1].style.color = 'var(--n' + ((node - 1) % 9 + 1) + ')';
    line.onclick = () => stepTo(number);
    line.onkeydown = (event) => { if (event.key === 'Enter') stepTo(number); };
    element('story').append(line);
  });
  element('story').scrollTop = element('story').scrollHeight;
}

function stepTo(number) {
  if (!run.story.length) return;
  view.line = Math.min(Math.max(number, 0), run.story.length - 1);
  goTo(run.story[view.line][0], Math.min(view.until - view.from, 2 * S));
  element('story').children[view.line].scrollIntoView({ block: 'nearest' });
}

function renderDetails() {
  const fold = (title, inside) => {
    const details = make('details');
    details.append(make('summary', title), inside);
    element('more').append(details);
  };
  if (run.violations.length > 1) {
    const list = make('ul');
    run.violations.forEach((violation) => list.append(make('li', violation)));
    fold('All ' + run.violations.length + ' violations', list);
  }
  const faults = Object.entries(run.faults);
  if (faults.length) {
    const list = make('ul');
    faults.forEach(([name, [planned, effective]]) => list.append(make('li', name + ': planned ' + planned + ', took effect ' + effective)));
    fold('Faults', list);
  }
  fold('Plan', make('pre', run.plan));
  if (run.omitted.length) {
    const list = make('ul');
    run.omitted.forEach((what) => list.append(make('li', what)));
    fold('Omitted from this report', list);
  }
}

function renderLegend() {
  const add = (text, color, line) => {
    const entry = make('span');
    const sign = make('i', undefined, line);
    if (line === undefined) sign.style.background = 'var(--' + color + ')';
    entry.append(sign, text);
    element('legend').append(entry);
  };
  for (const [text, color] of [['up', 'up'], ['recovering', 'recovering'], ['shutting down', 'closing'], ['down', 'down'], ['paused', 'paused'], ['fault', 'fault']]) add(text, color);
  add('log end (thick: leader)', '', 'line');
  add('high watermark', '', 'line dashed');
  for (const [text, color] of [['operation ok', 'ok'], ['failed', 'fail'], ['unknown', 'info'], ['never completed', 'open']]) add(text, color);
  add('pale operation: another partition; in the ISR rows, thin: not in the ISR, pale: in the ELR', 'line');
}

function fillPartitionList() {
  const order = run.partitions.map((_, number) => number).sort((a, b) => run.partitions[a].name.localeCompare(run.partitions[b].name, 'en', { numeric: true }));
  for (const number of order) {
    const option = make('option', run.partitions[number].name);
    option.value = number;
    element('partition').append(option);
  }
  return order;
}

function showReplicaTable() {
  const at = view.cursor === null ? Math.min(view.until, END) : view.cursor;
  const partition = run.partitions[view.partition];
  element('at-title').textContent = 'At ' + seconds(at, true) + (partition ? ', ' + partition.name : '');
  const body = element('at');
  body.textContent = '';
  if (!partition) return;
  const decided = partition.decided[lastAt(partition.decided, at)];
  if (decided) body.append(make('p', replicasAt({ decided: [decided], replicas: {} }, at)[0]));
  const table = make('table');
  const line = (cells, tag) => { const made = make('tr'); cells.forEach((cell) => made.append(make(tag, cell))); table.append(made); return made; };
  line(['', 'role', 'epoch', 'log start', 'log end', 'durable', 'high watermark'], 'th');
  for (const [node, points] of Object.entries(partition.replicas)) {
    const point = points[lastAt(points, at)];
    if (!point) continue;
    const [, part, epoch, leader, start, end, durable, high] = point;
    const role = part === 2 ? (leader < 0 ? 'no leader' : 'follower of ' + leader) : ROLE_NAMES[part];
    const made = line(['node ' + node, role, ...(part < 2 ? [] : [epoch, start, end, durable, high])], 'td');
    made.children[0].style.color = 'var(--n' + ((node - 1) % 9 + 1) + ')';
  }
  body.append(table);
}

const NOTES_MAX = 200;
function showLogLines() {
  const list = element('notes');
  list.textContent = '';
  const seen = run.notes.filter(([at]) => at >= view.from && at <= view.until);
  element('notes-count').textContent = seen.length > NOTES_MAX ? 'last ' + NOTES_MAX + ' of ' + seen.length : seen.length;
  for (const [at, node, level, text] of seen.slice(-NOTES_MAX)) {
    const line = make('li', undefined, level);
    line.append(make('time', seconds(at, true)), make('span', 'node ' + node), make('span', text));
    line.onclick = () => { view.cursor = at; changed(); };
    list.append(line);
  }
}

// Redraws at most once per frame. The lists are updated when the view stops changing.
let isDrawPending = false, listTimer = 0;
function changed() {
  writeUrl();
  clearTimeout(listTimer);
  listTimer = setTimeout(() => { showReplicaTable(); showLogLines(); }, 60);
  if (isDrawPending) return;
  isDrawPending = true;
  requestAnimationFrame(() => { isDrawPending = false; show(); });
}

function show() {
  draw();
  element('partition').value = view.partition;
  for (const name of ['messages', 'narrow', 'clients']) element(name).checked = view[name];
  const shown = view.messages ? ', ' + drawn.messages + (drawn.matching > drawn.messages ? ' of ' + drawn.matching + ' messages (zoom in to see all)' : ' messages') : '';
  element('range').textContent = seconds(Math.max(view.from, 0), true) + ' to ' + seconds(Math.min(view.until, END), true) + shown;
  [...element('story').children].forEach((line, number) => line.classList.toggle('here', number === view.line));
  // For browser tests.
  Object.assign(document.body.dataset, { from: Math.round(view.from), until: Math.round(view.until), marks: drawn.marks, lines: drawn.messages, partition: view.partition });
}

function addListeners(order) {
  const act = (id, event, what) => element(id).addEventListener(event, what);
  act('in', 'click', () => zoom(0.5));
  act('out', 'click', () => zoom(2));
  act('all', 'click', () => setRange(-0.01 * END, 1.01 * END));
  act('go', 'click', goToViolation);
  act('partition', 'change', () => { view.partition = Number(element('partition').value); changed(); });
  for (const name of ['messages', 'narrow', 'clients']) act(name, 'change', () => { view[name] = element(name).checked; changed(); });
  const turn = (by) => { view.partition = order[(order.indexOf(view.partition) + by + order.length) % order.length]; changed(); };
  const keys = {
    ArrowLeft: () => pan(-0.2), ArrowRight: () => pan(0.2), '+': () => zoom(0.6), '=': () => zoom(0.6), '-': () => zoom(1.6), 0: () => setRange(-0.01 * END, 1.01 * END),
    v: goToViolation, m: () => { view.messages = !view.messages; changed(); }, p: () => turn(1), P: () => turn(-1), j: () => stepTo(view.line + 1), k: () => stepTo(view.line - 1),
  };
  document.addEventListener('keydown', (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || event.target.tagName === 'SELECT') return;
    if (keys[event.key]) { keys[event.key](); event.preventDefault(); }
  });
  canvas.addEventListener('wheel', (event) => {
    event.preventDefault();
    if (event.shiftKey || Math.abs(event.deltaX) > Math.abs(event.deltaY)) pan((event.deltaX || event.deltaY) / 1500);
    else zoom(Math.exp(event.deltaY / 400), timeAt(event.offsetX));
  }, { passive: false });
  canvas.addEventListener('dblclick', (event) => zoom(0.25, timeAt(event.offsetX)));
  addPointerListeners();
  new ResizeObserver(changed).observe(element('frame'));
  matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => { readColors(); changed(); });
}

// Drag, hover and click.
function addPointerListeners() {
  let drag = null;
  canvas.addEventListener('pointerdown', (event) => { drag = { px: event.offsetX, from: view.from, until: view.until, moved: false }; canvas.setPointerCapture(event.pointerId); });
  canvas.addEventListener('pointerup', (event) => {
    if (drag && !drag.moved && event.offsetX > LEFT) { view.cursor = timeAt(event.offsetX); changed(); }
    drag = null;
  });
  canvas.addEventListener('pointermove', (event) => {
    if (drag) {
      const by = (drag.px - event.offsetX) / (width - LEFT - RIGHT) * (drag.until - drag.from);
      drag.moved ||= Math.abs(drag.px - event.offsetX) > 3;
      if (drag.moved) setRange(drag.from + by, drag.until + by);
    }
    showTooltip(drag && drag.moved ? null : tooltipAt(event.offsetX, event.offsetY), event);
  });
  canvas.addEventListener('pointerleave', () => showTooltip(null));
}

function showTooltip(text, event) {
  const tip = element('tip');
  tip.hidden = !text;
  if (!text) return;
  tip.textContent = text;
  const { width: w, height: h } = tip.getBoundingClientRect();
  tip.style.left = Math.max(4, event.clientX + 14 + w > innerWidth ? event.clientX - w - 14 : event.clientX + 14) + 'px';
  tip.style.top = Math.max(4, Math.min(event.clientY + 14, innerHeight - h - 8)) + 'px';
}

readColors();
renderHeader();
renderViolation();
renderDetails();
renderLegend();
addListeners(fillPartitionList());
const params = readUrl();
if (!run.found && !params.has('p')) view.partition = Math.max(run.partitions.findIndex((partition) => !partition.name.startsWith('__')), 0);
if (!params.has('t')) {
  if (run.found) goToViolation(); else setRange(-0.01 * END, 1.01 * END);
}
showReplicaTable();
showLogLines();
show();
document.body.dataset.ready = '1';
