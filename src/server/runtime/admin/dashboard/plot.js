// Draws series of numbers over time. The pointer and the arrow keys select the time whose values the legend shows.

const [PLOT_HEIGHT, PLOT_LEFT, PLOT_TOP, PLOT_BOTTOM] = [130, 54, 6, 112];
// A single sample is drawn at least this wide, however many samples the plot has.
const SAMPLE_PIXELS_MIN = 4;

// Returns a round number that is at least `value`, and whose half is round too.
function roundUp(value, base) {
  const unit = base ** Math.floor(Math.log(value) / Math.log(base));
  return unit * [1, 2, 3, 4, 6, 8, 10, 16, 20, 30, 40, 60, 80, 100, 160, 200, 300, 400, 600, 800, base].find((factor) => factor * unit >= value);
}

// Splits the points at missing values, so that no line is drawn across them.
function runsOf(values) {
  const runs = [[]];
  values.forEach((value, index) => (value == null ? runs.push([]) : runs.at(-1).push(index)));
  return runs.filter((run) => run.length > 0);
}

// A colour is a position in the palette, or the name of a state.
const colorClass = (color) => (typeof color === "number" ? `color-${color % 7}` : color);

class Plot {
  // The index of the selected time, or null for the newest.
  #cursor = null;
  #shown = null;

  // A sparse series has values only at the times of requests, so a dotted line joins them.
  constructor(title, format, { isStacked = false, isSparse = false, base = 1000, whenEmpty }) {
    Object.assign(this, { format, isStacked, isSparse, base, whenEmpty, remark: html("span"), legend: html("ul", { class: "legend" }) });
    this.canvas = svg("svg", {
      tabindex: 0,
      role: "img",
      "aria-label": `${title}. The arrow keys select a time.`,
      onpointermove: (event) => this.#select(((event.clientX - this.canvas.getBoundingClientRect().left - PLOT_LEFT) / this.#width) * this.#last),
      onpointerleave: () => this.#select(null),
      onblur: () => this.#select(null),
      onkeydown: (event) => {
        const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
        if (step) this.#select((this.#cursor ?? this.#last) + step * (event.shiftKey ? 10 : 1));
      },
    });
    this.element = html("figure", { class: "card" }, html("figcaption", {}, html("span", {}, title), this.remark), this.canvas, this.legend);
  }

  get #width() { return Math.max(this.canvas.clientWidth - PLOT_LEFT - 1, 1); }
  get #last() { return (this.#shown?.times.length ?? 1) - 1; }

  #select(index) {
    this.#cursor = index == null ? null : Math.min(Math.max(Math.round(index), 0), this.#last);
    if (this.#shown) this.draw(this.#shown);
  }

  // Each series has a name, a colour, and a value or null for each of `times`. `marks` are the times of elections, and `gaps` is true
  // for the times at which some node has no sample.
  draw(shown) {
    this.#shown = shown;
    const { times, marks, gaps, limit, remark = "" } = shown;
    const series = shown.series.filter(({ values }) => values.some((value) => value != null));
    const zeros = times.map(() => 0);
    let below = zeros;
    const layers = series.map((one) => {
      const bottoms = this.isStacked ? below : zeros;
      below = one.values.map((value, index) => bottoms[index] + (value ?? 0));
      return { ...one, bottoms, tops: below };
    });
    const highest = Math.max(1, ...layers.map((layer) => Math.max(...layer.tops)));
    // A limit far above the values would flatten them.
    const showsLimit = limit != null && limit < 4 * highest;
    const top = roundUp(showsLimit ? Math.max(limit, highest) : highest, this.base);
    const width = this.#width;
    const x = (index) => (PLOT_LEFT + (width * index) / this.#last).toFixed(1);
    const y = (value) => (PLOT_BOTTOM - ((PLOT_BOTTOM - PLOT_TOP) * value) / top).toFixed(1);
    const points = (run, values) => run.map((index) => `${x(index)},${y(values[index])}`).join(" ");
    // The stack is drawn where it has a height, and each part of it is widened by half a sample on both sides.
    const stacked = runsOf(below.map((height) => height || null));
    const margin = Math.max(width / this.#last, SAMPLE_PIXELS_MIN) / 2;
    const beside = (index, side, values) => `${Math.min(Math.max(Number(x(index)) + side * margin, PLOT_LEFT), PLOT_LEFT + width).toFixed(1)},${y(values[index])}`;
    const edge = (run, side, values) => `${beside(run[0], -side, values)} ${points(run, values)} ${beside(run.at(-1), side, values)}`;
    const area = ({ color, bottoms, tops }) => svg("path", {
      class: `area ${colorClass(color)}`,
      d: stacked.map((run) => `M${edge(run, 1, tops)} ${edge(run.toReversed(), -1, bottoms)}z`).join(""),
    });
    const curve = ({ color, values }) => {
      const runs = runsOf(values);
      const line = (kind, parts) => svg("path", { class: `curve ${kind} ${colorClass(color)}`, d: parts.map((run) => `M${points(run, values)}h0`).join("") });
      const isShort = (run) => x(run.at(-1)) - x(run[0]) < SAMPLE_PIXELS_MIN;
      return [this.isSparse && line("between", [runs.flat()]), line("", runs), line("dots", runs.filter(isShort))];
    };
    const level = (value, kind) => svg("line", { class: kind, x1: PLOT_LEFT, x2: PLOT_LEFT + width, y1: y(value), y2: y(value) });
    const upright = (index, kind) => svg("line", { class: kind, x1: x(index), x2: x(index), y1: PLOT_TOP, y2: PLOT_BOTTOM });
    const label = (left, height, anchor, text) => svg("text", { x: left, y: height, "text-anchor": anchor }, text);
    const selected = Math.min(this.#cursor ?? this.#last, this.#last);
    const gap = (run) => svg("rect", { class: "gap", x: x(run[0]), width: x(run.at(-1)) - x(run[0]), y: PLOT_TOP, height: PLOT_BOTTOM - PLOT_TOP });
    update(this.canvas,
      runsOf(gaps.map((isGap) => isGap || null)).map(gap),
      [0, top / 2, top].map((value) => level(value)),
      series.length > 0 && [0, top / 2, top].map((value) => label(PLOT_LEFT - 6, Number(y(value)) + 4, "end", value ? this.format(value) : "0")),
      series.length === 0 && label(PLOT_LEFT + width / 2, 45, "middle", this.whenEmpty),
      [[0, "start"], [this.#last, "end"]].map(([index, anchor]) => label(x(index), PLOT_HEIGHT - 3, anchor, clock(times[index]))),
      layers.map(this.isStacked ? area : curve),
      marks.filter((at) => at >= times[0] && at <= times.at(-1)).map((at) => upright((this.#last * (at - times[0])) / (times.at(-1) - times[0]), "election")),
      showsLimit && level(limit, "limit"),
      this.#cursor != null && upright(selected, "cursor"));
    update(this.remark, this.#cursor == null ? remark : `at ${clock(times[selected])}`);
    const entry = ({ name, color, values }) => html("li", { class: colorClass(color) }, `${name} `,
      html("b", {}, values[selected] == null ? "–" : this.format(values[selected])));
    update(this.legend, series.map(entry));
  }
}
