// The overlay as rings: this peer in the centre, then its neighbours, their neighbours, all others.
// A member keeps its place as long as it is on the same ring; a dead one turns grey where it is.

const RADII = [0, 66, 118, 166, 200, 232];
const DISTANCE = 13; // between two places on the outer rings
const MARGIN = 35;
const LETTERS = 18; // of a name
const NAMED = 24; // with more members, names are shown by pointing only
const SVG = "http://www.w3.org/2000/svg";

const create = (name, parent) => parent.appendChild(document.createElementNS(SVG, name));

export class Overlay {
  constructor(svg) {
    this.svg = svg;
    this.lines = create("g", svg);
    this.dots = create("g", svg);
    this.rings = RADII.map(() => []); // the members' ids by place, null where a place is free
    this.places = new Map(); // id -> [ring, place]
    this.shown = new Map(); // id -> {circle, title, plate, text}
  }

  show(members) {
    const byId = new Map(members.map((member) => [member.peer, member]));
    for (const [id, [ring, place]] of this.places) {
      if (byId.has(id)) continue;
      this.rings[ring][place] = null;
      this.places.delete(id);
      this.shown.get(id)?.group.remove();
      this.shown.delete(id);
    }
    const parents = new Map();
    for (const member of members.filter((m) => m.neighbour)) {
      for (const id of member.links) parents.set(id, member.peer);
    }
    const isLive = (member) => member.state === "alive" || member.state === "suspect";
    const ringOf = (m) => (m.self ? 0 : m.neighbour ? 1 : parents.has(m.peer) ? 2 : 3);
    const moving = members.filter((m) => {
      const now = this.places.get(m.peer)?.[0];
      return now === undefined || (isLive(m) && Math.min(now, 3) !== ringOf(m));
    });
    const angle = (m) => this.angle(parents.get(m.peer)) ?? 0;
    moving.sort((a, b) => ringOf(a) - ringOf(b) || angle(a) - angle(b) || (a.peer < b.peer ? -1 : 1));
    for (const member of moving) this.put(member.peer, ringOf(member));
    for (const member of members) this.draw(member, isLive(member), members.length <= NAMED);
    this.link(members.filter((m) => m.self || m.neighbour));
    const outermost = Math.max(...[...this.places.values()].map(([ring]) => ring));
    const reach = Math.max(RADII[outermost], RADII[1]) + MARGIN;
    const { x, width } = this.dots.getBBox();
    const side = Math.max(reach, RADII[3], -x, x + width);
    this.svg.setAttribute("viewBox", `${-side} ${-reach} ${2 * side} ${2 * reach}`);
  }

  put(id, wanted) {
    const before = this.places.get(id);
    if (before) this.rings[before[0]][before[1]] = null;
    let ring = wanted;
    // The outer rings fill up one after the other; the last one takes all that is left.
    const most = (k) => (2 * Math.PI * RADII[k]) / DISTANCE;
    const isFull = (k) => this.rings[k].length >= most(k) && !this.rings[k].includes(null);
    while (ring >= 3 && ring < RADII.length - 1 && isFull(ring)) ring++;
    const free = this.rings[ring].indexOf(null);
    const place = free < 0 ? this.rings[ring].push(id) - 1 : free;
    this.rings[ring][place] = id;
    this.places.set(id, [ring, place]);
  }

  angle(id) {
    const found = this.places.get(id);
    return found && (2 * Math.PI * found[1]) / this.rings[found[0]].length - Math.PI / 2;
  }

  position(id) {
    const radius = RADII[this.places.get(id)[0]];
    return [radius * Math.cos(this.angle(id)), radius * Math.sin(this.angle(id))];
  }

  draw(member, isLive, isNamed) {
    let shown = this.shown.get(member.peer);
    if (!shown) {
      const group = create("g", this.dots);
      const circle = create("circle", group);
      shown = { group, circle, title: create("title", circle), plate: create("rect", group), text: create("text", group) };
      group.dataset.peer = member.name;
      this.shown.set(member.peer, shown);
    }
    const [x, y] = this.position(member.peer);
    const kind = !isLive ? "gone" : member.self ? "me" : member.neighbour ? "neighbour" : "member";
    const text = isNamed && !member.self ? member.name : "";
    const now = `${x.toFixed(1)} ${y.toFixed(1)} ${kind} ${text}`;
    if (shown.now === now) return;
    shown.now = now;
    const radius = member.self ? 10 : member.neighbour || isNamed ? 7 : 4.5;
    shown.circle.setAttribute("cx", x);
    shown.circle.setAttribute("cy", y);
    shown.circle.setAttribute("r", radius);
    shown.circle.setAttribute("class", kind);
    shown.title.textContent = `${member.name}: ${isLive ? "here" : "gone"}`;
    this.label(shown, text, [x, y], this.angle(member.peer));
  }

  // A name stands outside its ring, away from the ring's links. Links to outer rings pass behind its plate.
  label({ text, plate }, name, [x, y], angle) {
    const [across, down] = [Math.cos(angle), Math.sin(angle)];
    text.textContent = name.length > LETTERS ? `${name.slice(0, LETTERS - 1)}…` : name;
    text.setAttribute("x", x + 13 * across);
    text.setAttribute("y", y + 18 * down);
    text.setAttribute("text-anchor", Math.abs(across) < 0.3 ? "middle" : across > 0 ? "start" : "end");
    const box = name ? text.getBBox() : {};
    for (const key of ["x", "y", "width", "height"]) plate.setAttribute(key, box[key] ?? 0);
  }

  link(near) {
    const drawn = new Set();
    const lines = [];
    for (const member of near) {
      for (const id of member.links) {
        const pair = [member.peer, id].sort().join();
        if (drawn.has(pair) || !this.places.has(id)) continue;
        drawn.add(pair);
        const isOwn = member.self || this.places.get(id)[0] === 0;
        lines.push([...this.position(member.peer), ...this.position(id), isOwn ? "own" : "other"]);
      }
    }
    const now = JSON.stringify(lines);
    if (this.linked === now) return;
    this.linked = now;
    this.lines.replaceChildren();
    for (const [x1, y1, x2, y2, kind] of lines) {
      const line = create("line", this.lines);
      for (const [name, value] of Object.entries({ x1, y1, x2, y2, class: kind })) line.setAttribute(name, value);
    }
  }
}
