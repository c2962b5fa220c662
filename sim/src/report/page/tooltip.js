// The tooltips, and the state of the replicas at a given time.
const ROLE_NAMES = ['down', 'log not open', 'follower', 'leader'];

const listOrEmpty = (list) => list.length ? list.join(', ') : 'empty';

function describeOffsets(operation) {
  return operation[6].map(([key, first, last, count]) => {
    const part = run.partitions[run.keys[key]];
    const name = part ? part.name : 'key ' + key;
    const at = first < 0 ? '' : first === last ? ' at ' + first : ' ' + first + '…' + last;
    return name + at + (count > 1 ? ' (' + count + ')' : '');
  }).join(', ');
}

function describeOperation(operation) {
  const end = operation[3] < 0 ? 'never completed' : operation[5] + ' after ' + ((operation[3] - operation[2]) / 1e6).toFixed(3) + ' ms';
  return operation[4] + ' of process ' + operation[1] + ', started at ' + seconds(operation[2], true) + ', ' + end + '\n' + [describeOffsets(operation), operation[7]].filter(Boolean).join('\n');
}

const endpointName = (end) => end < 0 ? 'client ' + -end : 'node ' + end;

function describeMessage(message) {
  const parts = message[6].map(([number, text]) => run.partitions[number].name + ': ' + text);
  const received = message[1] < 0 ? 'lost' : 'received after ' + ((message[1] - message[0]) / 1e6).toFixed(3) + ' ms';
  return [run.apis[message[4]] + (message[5] ? ' response' : '') + ', ' + endpointName(message[2]) + ' → ' + endpointName(message[3]),
    'sent at ' + seconds(message[0], true) + ', ' + received, message[7], ...parts].filter(Boolean).join('\n');
}

function describeReplica(node, point) {
  const [, part, epoch, leader, start, end, durable, high] = point;
  if (part < 2) return 'node ' + node + ': ' + ROLE_NAMES[part];
  const role = part === 3 ? 'leader' : leader < 0 ? 'no leader' : 'follower of ' + leader;
  return 'node ' + node + ': ' + role + ' in epoch ' + epoch + ', log ' + start + '…' + end + ', durable ' + durable + ', high watermark ' + high;
}

// The operation of a lane that is nearest to `at`, within `room` ns.
function operationAt(lane, at, room) {
  let best = null;
  for (const operation of byLane[lane]) {
    if (operation[2] > at + room) break;
    const until = operation[3] < 0 ? END : operation[3];
    const distance = at < operation[2] ? operation[2] - at : at > until ? at - until : 0;
    if (distance <= room && (!best || distance < best.distance || (distance === best.distance && touches(operation)))) best = { operation, distance };
  }
  return best && best.operation;
}

function messageAt(px, py) {
  let best = null;
  for (const { message, from, to } of lines) {
    const [left, right] = [x(message[0]), message[1] < 0 ? x(message[0]) + 14 : x(message[1])];
    const part = Math.min(Math.max(((px - left) * (right - left) + (py - from) * (to - from)) / ((right - left) ** 2 + (to - from) ** 2 || 1), 0), 1);
    const distance = Math.hypot(px - left - part * (right - left), py - from - part * (to - from));
    if (distance < 6 && (!best || distance < best.distance)) best = { message, distance };
  }
  return best && best.message;
}

const near = (list, node, at, room, time) => list.filter((entry) => entry.node === node && time(entry) && at >= entry.from - room && at <= entry.until + room);

function tooltipAt(px, py) {
  const at = timeAt(px), room = 5 / (width - LEFT) * (view.until - view.from);
  const row = rows.find((row) => py >= row.top && py < row.top + row.size);
  if (!row || px < LEFT) return null;
  if (view.messages && ['node', 'outside'].includes(row.kind)) {
    const message = messageAt(px, py);
    if (message) return describeMessage(message);
  }
  const parts = [seconds(at, true)];
  if (row.kind === 'node') {
    const period = nodeStates[row.node][lastAt(nodeStates[row.node], at + room, (period) => period.from)];
    if (period) parts.push('node ' + row.node + ' ' + period.state + ' since ' + seconds(period.from, true) + ': ' + period.why);
    for (const band of near(run.bands, row.node, at, room, (band) => band.other === null)) parts.push(band.text.startsWith(band.name) ? band.text : band.name + ': ' + band.text);
    const notes = run.notes.filter(([when, node]) => node === row.node && Math.abs(when - at) < room);
    for (const note of notes.slice(0, 6)) parts.push('· ' + note[3]);
  } else if (row.kind === 'pair') {
    const bands = run.bands.filter((band) => band.other !== null && pairOf(band) === row.pair && at >= band.from - room && at <= band.until + room);
    for (const band of bands) parts.push(band.name + ' ' + band.node + ' – ' + band.other + ' for ' + ((band.until - band.from) / S).toFixed(3) + ' s: ' + band.text);
  } else if (row.partition) {
    parts.push(...replicasAt(row.partition, at));
  } else if (row.kind === 'clients') {
    const operation = operationAt(row.lane, at, room);
    if (!operation) return null;
    return describeOperation(operation);
  }
  return parts.length > 1 ? parts.join('\n') : null;
}

function replicasAt(partition, at) {
  const parts = [];
  const decided = partition.decided[lastAt(partition.decided, at)];
  if (decided) {
    const [, leader, epoch, isr, elr] = decided;
    parts.push('controller: leader ' + (leader < 0 ? 'none' : leader) + ', epoch ' + epoch + ', ISR ' + listOrEmpty(isr) + (elr.length ? ', ELR ' + listOrEmpty(elr) : ''));
  }
  for (const [node, points] of Object.entries(partition.replicas)) {
    const point = points[lastAt(points, at)];
    if (point) parts.push(describeReplica(node, point));
  }
  return parts;
}
