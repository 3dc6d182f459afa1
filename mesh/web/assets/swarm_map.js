// Draws what `mesh/web/map_picture.py` describes, and lets the viewer move and zoom it.
// New numbers change only texts. The boxes are placed again only when one of them or a wire comes or
// goes, and the map follows the window only until the viewer has moved it.
import { layOut, scaleToFit } from "map_layout";

const SCALES = { least: 0.1, fitted: 1.25, most: 2.5, far: 0.72 };
const DRAG_PX = 4;
const FLOW_MS = 4000;

export default {
  props: { picture: Object, wanted: String },
  template: `
    <div :class="['map-view', { far: view.scale < far, moved }]"
      @wheel.prevent="wheel" @pointerdown="press" @pointermove="drag" @pointerup="release"
      @pointercancel="release" @click.capture="dropDraggedClick" @dragstart.prevent>
      <div v-if="plan" class="map-world"
        :style="{ transform: 'translate(' + view.x + 'px,' + view.y + 'px) scale(' + view.scale + ')' }">
        <svg :key="plan.shape" class="map-wires" :width="plan.width" :height="plan.height" aria-hidden="true">
          <marker v-for="verb in verbs" :id="'head-' + verb" :class="verb" viewBox="0 0 8 8" refX="1" refY="4"
            markerWidth="8" markerHeight="8" markerUnits="userSpaceOnUse" orient="auto">
            <path d="M 0 0 L 8 4 L 0 8 z" />
          </marker>
          <g v-for="wire in wires" :key="wire.id"
            :class="['wire', wire.verb, { idle: !wire.tasks, dim: isWireDim(wire) }]">
            <path :d="plan.paths[wire.id]" :stroke-width="Math.min(3.5, 1.25 + Math.log10(1 + wire.tasks))"
              :marker-end="'url(#head-' + wire.verb + ')'" />
            <path v-if="flowing[wire.id]" class="flow" :d="plan.paths[wire.id]" />
          </g>
        </svg>
        <div v-for="box in boxes" :key="box.id" :class="['map-box', { team: box.title, dim: box.cards.every(isDim) }]"
          :style="rectangle(plan.places[box.id])">
          <small v-if="box.title" :title="box.title">{{ box.title }}</small>
          <a v-for="card in box.cards" :key="card.id" :href="card.href" :style="rectangle(card)"
            :class="['map-card', card.kind, { troubled: card.trouble, running: card.running, dim: isDim(card) }]"
            :aria-label="labelOf(card, box)" @pointerenter="shown = card.id" @pointerleave="shown = null"
            @focus="reveal(card, $event.target)" @blur="shown = null">
            <b>{{ card.name }}</b>
            <span>{{ card.work }}<em v-if="card.failed">{{ card.failed }}</em></span>
            <span v-if="card.cost" class="cost">{{ card.cost }}</span>
            <u v-if="card.share" :style="{ width: 100 * card.share + '%' }"></u>
          </a>
          <mark v-if="box.backlog">{{ box.backlog }}</mark>
        </div>
      </div>
      <p v-if="problem" class="notice bad" role="alert">{{ problem }}</p>
      <p v-else-if="!plan" class="notice plain">Drawing…</p>
      <p v-else-if="found && !found.length" class="notice plain" role="status">No card has such a name or skill.</p>
      <aside v-if="detailed" :class="['map-details', { left: isShownOnTheRight }]">
        <small>{{ detailed.kind }}</small>
        <h2>{{ detailed.name }}</h2>
        <p v-if="detailed.trouble" class="notice bad">{{ detailed.trouble }}</p>
        <dl><template v-for="[name, value] in detailed.facts"><dt>{{ name }}</dt><dd>{{ value }}</dd></template></dl>
      </aside>
      <div class="map-zoom segments" role="group" aria-label="Zoom" @pointerdown.stop>
        <button type="button" class="button" aria-label="Zoom out" @click="zoom(1 / 1.3)">−</button>
        <button type="button" class="button" aria-label="Zoom in" @click="zoom(1.3)">+</button>
        <button type="button" class="button" @click="moved = false; fit()">Fit</button>
      </div>
    </div>`,

  data: () => ({
    plan: null,
    view: { x: 0, y: 0, scale: 1 },
    moved: false,
    shown: null,
    flowing: {},
    problem: "",
    far: SCALES.far,
    verbs: ["triggers", "writes", "publishes", "calls", "polls"],
  }),

  computed: {
    shape() {
      const boxes = this.picture.boxes.map((box) => [box.id, box.width, box.height]);
      return JSON.stringify([boxes, this.picture.wires.map((wire) => wire.id)]);
    },
    boxes() {
      return this.picture.boxes.filter((box) => box.id in this.plan.places);
    },
    wires() {
      return this.picture.wires.filter((wire) => wire.id in this.plan.paths);
    },
    cards() {
      return this.picture.boxes.flatMap((box) => box.cards);
    },
    detailed() {
      return this.cards.find((card) => card.id === this.shown);
    },
    isShownOnTheRight() {
      const box = this.boxes.find((each) => each.cards.includes(this.detailed));
      const left = box ? this.plan.places[box.id].x + this.detailed.x : 0;
      return this.view.x + left * this.view.scale > this.$el.clientWidth / 2;
    },
    found() {
      const wanted = this.wanted.trim().toLowerCase();
      const fits = (card) => [card.name, ...card.skills].some((it) => it.toLowerCase().includes(wanted));
      return wanted ? this.cards.filter(fits) : null;
    },
    // The cards that the viewer points at or searches for, or null if all are to be seen.
    chosen() {
      return this.detailed ? [this.detailed] : this.found;
    },
    lit() {
      return this.chosen && new Set(this.chosen.flatMap((card) => [card.id, ...card.near]));
    },
  },

  watch: {
    shape: "place",
    wanted() {
      if (!this.plan || !this.found?.some(this.isOutOfView)) return;
      this.moved = false;
      this.fit();
    },
    picture(now, before) {
      const counts = new Map(before.wires.map((wire) => [wire.id, wire.latest]));
      for (const { id } of now.wires.filter((wire) => wire.latest > counts.get(wire.id))) {
        clearTimeout(this.flowing[id]);
        this.flowing[id] = setTimeout(() => delete this.flowing[id], FLOW_MS);
      }
    },
  },

  mounted() {
    this.pointers = new Map();
    this.observer = new ResizeObserver(() => (this.plan ? this.fit() : this.place()));
    this.observer.observe(this.$el);
  },

  unmounted() {
    this.observer.disconnect();
  },

  methods: {
    room() {
      return { width: this.$el.clientWidth, height: this.$el.clientHeight };
    },
    async place() {
      if (this.isPlacing || !this.picture.boxes.length || !this.room().width) return;
      this.isPlacing = true;
      try {
        while (this.plan?.shape !== this.shape) {
          const { shape, picture } = this;
          const plan = await layOut(picture.boxes, picture.wires, this.room(), this.plan?.direction);
          this.plan = Object.freeze({ ...plan, shape });
          this.problem = "";
          this.fit();
        }
      } catch (error) {
        this.problem = `The map could not be laid out (${error}). The tab Agents has its numbers.`;
        console.error(error);
      } finally {
        this.isPlacing = false;
      }
    },
    fit() {
      const room = this.room();
      if (this.moved || !this.plan || !room.width) return;
      const scale = Math.min(SCALES.fitted, scaleToFit(this.plan, room));
      const x = (room.width - scale * this.plan.width) / 2;
      this.view = { x, y: (room.height - scale * this.plan.height) / 2, scale };
    },
    pan(x, y) {
      this.moved = true;
      this.view = { ...this.view, x: this.view.x + x, y: this.view.y + y };
    },
    // Keeps the point of the window at which it is done, or else the middle, where it is.
    zoom(factor, at) {
      const frame = this.$el.getBoundingClientRect();
      const [x, y] = at ? [at.x - frame.x, at.y - frame.y] : [frame.width / 2, frame.height / 2];
      const { view } = this;
      const scale = Math.max(Math.min(SCALES.least, view.scale), Math.min(SCALES.most, view.scale * factor));
      const ratio = scale / view.scale;
      this.moved = true;
      this.view = { x: x - (x - view.x) * ratio, y: y - (y - view.y) * ratio, scale };
    },
    wheel(event) {
      const pixels = event.deltaY * (event.deltaMode ? 30 : 1);
      this.zoom(Math.exp(-pixels / (event.ctrlKey ? 100 : 500)), event);
    },
    press(event) {
      this.hasDragged = false;
      if (event.button === 0) this.pointers.set(event.pointerId, { x: event.x, y: event.y });
    },
    drag(event) {
      if (!event.buttons) this.release(event);
      const before = this.pointers.get(event.pointerId);
      if (!before) return;
      const [x, y] = [event.x - before.x, event.y - before.y];
      if (!this.hasDragged && Math.hypot(x, y) < DRAG_PX) return;
      this.hasDragged = true;
      this.$el.setPointerCapture(event.pointerId);
      const other = [...this.pointers.values()].find((each) => each !== before);
      const distance = (point) => Math.hypot(point.x - other.x, point.y - other.y) || 1;
      if (other) this.zoom(distance(event) / distance(before), other);
      else this.pan(x, y);
      this.pointers.set(event.pointerId, { x: event.x, y: event.y });
    },
    release(event) {
      this.pointers.delete(event.pointerId);
    },
    dropDraggedClick(event) {
      if (this.hasDragged && event.detail) event.preventDefault();
    },
    // Brings a card into view that the keyboard has reached.
    reveal(card, element) {
      this.shown = card.id;
      if (!element.matches(":focus-visible")) return;
      const [frame, own] = [this.$el.getBoundingClientRect(), element.getBoundingClientRect()];
      const x = Math.max(0, frame.left - own.left) + Math.min(0, frame.right - own.right);
      const y = Math.max(0, frame.top - own.top) + Math.min(0, frame.bottom - own.bottom);
      if (x || y) this.pan(x + 16 * Math.sign(x), y + 16 * Math.sign(y));
    },
    rectangle({ x, y, width, height }) {
      return { translate: `${x}px ${y}px`, width: `${width}px`, height: `${height}px` };
    },
    labelOf(card, box) {
      const figures = [card.work, card.failed, card.cost, box.backlog, card.trouble];
      return `${card.kind} ${card.name}: ${figures.filter(Boolean).join(", ")}`;
    },
    isOutOfView(card) {
      const box = this.boxes.find((each) => each.cards.includes(card));
      if (!box) return false;
      const [place, { x, y, scale }, room] = [this.plan.places[box.id], this.view, this.room()];
      const [left, top] = [x + scale * (place.x + card.x), y + scale * (place.y + card.y)];
      const isBeyond = left + scale * card.width > room.width || top + scale * card.height > room.height;
      return left < 0 || top < 0 || isBeyond;
    },
    isDim(card) {
      return this.lit !== null && !this.lit.has(card.id);
    },
    isWireDim(wire) {
      return this.chosen !== null && !this.chosen.some((card) => wire.ends.includes(card.id));
    },
  },
};
