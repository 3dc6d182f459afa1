// Places the boxes of the map, and routes its wires. The layout is dagre's, which NiceGUI ships
// inside Mermaid. Mermaid is given only numbered rectangles, never a user's text, and its picture is
// only measured.
const MARGIN = 24;
const GAP = 24;
const RANK_GAP = 40;
const BEND = RANK_GAP / 2 + 2;
const TURN_GAIN = 1.3; // How much larger the map must get before it changes its direction.
const GOOD_SCALE = 0.55; // At this size, no other direction is tried.
let drawn = 0;

export const scaleToFit = (plan, room) =>
  Math.min(room.width / plan.width, room.height / plan.height);

// Returns {places, paths, width, height, direction}. `direction` is that of the last plan, if any.
export async function layOut(boxes, wires, room, direction) {
  const first = await planFor(boxes, wires, room, direction ?? "LR");
  if (!wires.length || scaleToFit(first, room) >= GOOD_SCALE) return first;
  const turned = await planFor(boxes, wires, room, first.direction === "LR" ? "TB" : "LR");
  const gain = scaleToFit(turned, room) / scaleToFit(first, room);
  return gain > (direction ? TURN_GAIN : 1.05) ? turned : first;
}

async function planFor(boxes, wires, room, direction) {
  const wired = new Set(wires.flatMap((wire) => [wire.source, wire.target]));
  const linked = boxes.filter((box) => wired.has(box.id));
  const { places, bends } = linked.length
    ? await layered(inFlowOrder(linked, wires), wires, direction)
    : { places: {}, bends: [] };
  const extent = () => {
    const corners = Object.values(places).map((it) => ({ x: it.x + it.width, y: it.y + it.height }));
    const all = [{ x: 0, y: 0 }, ...corners, ...bends.flat()];
    return { x: Math.max(...all.map((it) => it.x)), y: Math.max(...all.map((it) => it.y)) };
  };
  shelve(boxes.filter((box) => !wired.has(box.id)), places, extent(), room);
  const { x, y } = extent();
  const paths = routed(wires, places, bends, direction);
  return { places, paths, direction, width: x + MARGIN, height: y + MARGIN };
}

// dagre breaks a loop where its search closes it, so the search should begin where work comes in.
function inFlowOrder(boxes, wires) {
  const targets = new Set(wires.map((wire) => wire.target));
  const rank = (box) => 2 * targets.has(box.id) + (box.cards[0].kind === "agent");
  return [...boxes].sort((one, other) => rank(one) - rank(other));
}

async function layered(boxes, wires, direction) {
  const { mermaid } = await import("nicegui-mermaid");
  mermaid.initialize({
    startOnLoad: false,
    suppressErrorRendering: true,
    maxEdges: wires.length + 1,
    maxTextSize: Number.MAX_SAFE_INTEGER,
    flowchart: { padding: 1, nodeSpacing: 22, rankSpacing: RANK_GAP, wrappingWidth: 1e5 },
  });
  const numbers = new Map(boxes.map((box, at) => [box.id, at]));
  const source = [
    `flowchart ${direction}`,
    ...boxes.map((it, at) => `n${at}["<div style='width:${it.width}px;height:${it.height}px'></div>"]`),
    ...wires.map((it, at) => `n${numbers.get(it.source)} e${at}@--- n${numbers.get(it.target)}`),
  ];
  const bench = Object.assign(document.createElement("div"), { className: "map-bench" });
  const { svg } = await mermaid
    .render(`map-layout-${drawn++}`, source.join("\n"), document.body.appendChild(bench))
    .finally(() => bench.remove());
  const picture = new DOMParser().parseFromString(svg, "text/html");
  const places = {};
  for (const node of picture.querySelectorAll("g.node")) {
    const { id, width, height } = boxes[node.id.match(/-n(\d+)-\d+$/)[1]];
    const [x, y] = node.getAttribute("transform").match(/-?[\d.]+/g).map(Number);
    places[id] = { x: MARGIN + x - width / 2, y: MARGIN + y - height / 2, width, height };
  }
  const bends = wires.map((_, at) => {
    const points = picture.querySelector(`path[data-id="e${at}"]`)?.dataset.points;
    const between = points ? JSON.parse(atob(points)).slice(1, -1) : [];
    return between.map(({ x, y }) => ({ x: MARGIN + x, y: MARGIN + y }));
  });
  return { places, bends };
}

// Boxes without wires stand in rows below the others. dagre would put them all into one column.
function shelve(boxes, places, above, room) {
  const area = boxes.reduce((sum, box) => sum + (box.width + GAP) * (box.height + GAP), 0);
  const right = Math.max(above.x, Math.sqrt((area * room.width) / room.height), 640);
  let [x, y, tallest] = [MARGIN, above.y ? above.y + 2 * GAP : MARGIN, 0];
  for (const { id, width, height } of [...boxes].sort((one, other) => other.height - one.height)) {
    if (x > MARGIN && x + width > right) [x, y, tallest] = [MARGIN, y + tallest + GAP, 0];
    places[id] = { x, y, width, height };
    [x, tallest] = [x + width + GAP, Math.max(tallest, height)];
  }
}

// Returns the path of each wire. Wires that meet one side of a box are spread along it.
function routed(wires, places, bends, direction) {
  const [along, across, length, breadth] =
    direction === "LR" ? ["x", "y", "width", "height"] : ["y", "x", "height", "width"];
  const middle = (place) => ({ x: place.x + place.width / 2, y: place.y + place.height / 2 });
  const sides = new Map();
  const port = (id, towards) => {
    const place = places[id];
    const isFar = towards[along] > middle(place)[along];
    const point = { [along]: place[along] + (isFar ? place[length] + 1 : -1) };
    const key = `${isFar} ${id}`;
    if (!sides.has(key)) sides.set(key, { place, ports: [] });
    sides.get(key).ports.push({ point, order: towards[across] });
    return point;
  };
  const routes = wires.map((wire, at) => {
    // dagre bends each wire once between two layers, and once in each layer that it passes.
    const inner = bends[at].filter((_, number) => number % 2);
    const next = inner[0] ?? middle(places[wire.target]);
    const last = inner.at(-1) ?? middle(places[wire.source]);
    const [start, end] = [port(wire.source, next), port(wire.target, last)];
    return { start, end, inner, gaps: bends[at].filter((_, number) => number % 2 === 0) };
  });
  for (const { place, ports } of sides.values()) {
    const step = Math.min(14, (place[breadth] - 16) / ports.length);
    ports.sort((one, other) => one.order - other.order);
    ports.forEach(({ point }, at) => {
      point[across] = middle(place)[across] + step * (at - (ports.length - 1) / 2);
    });
  }
  const pair = (a, b) => (along === "x" ? [a, b] : [b, a]).map((it) => it.toFixed(1)).join(" ");
  const pathOf = ({ start, end, gaps, inner }) => {
    const stops = [start, ...inner, end];
    const sign = Math.sign(end[along] - start[along]);
    const tip = end[along] - sign * 7; // The arrowhead takes the rest.
    let path = `M ${pair(start[along], start[across])}`;
    for (let at = 1; at < stops.length; at++) {
      const [from, to] = [stops[at - 1], stops[at]];
      // It changes lanes in the gap between two layers, where there is no box.
      const gap = gaps[at - 1]?.[along] ?? (from[along] + to[along]) / 2;
      const [begin, finish] = [gap - sign * BEND, at === stops.length - 1 ? tip : gap + sign * BEND];
      const half = Math.min(Math.abs(finish - gap), BEND) * sign;
      path += ` L ${pair(sign * Math.max(sign * begin, sign * from[along]), from[across])}`;
      path += ` C ${pair(gap, from[across])} ${pair(gap - sign * 4, to[across])} ${pair(gap + half, to[across])}`;
    }
    return `${path} L ${pair(tip + sign * 0.5, end[across])}`;
  };
  return Object.fromEntries(wires.map((wire, at) => [wire.id, pathOf(routes[at])]));
}
