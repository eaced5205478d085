// Draws each `.chart` with uPlot from its `data-names` and `data-values`, and keeps it current.
'use strict';
(() => {
  const HEIGHT = 150;
  const plots = new WeakMap();
  const { lang } = document.documentElement;
  const compact = new Intl.NumberFormat(lang, { notation: 'compact', maximumSignificantDigits: 3 });
  const exact = new Intl.NumberFormat(lang, { maximumFractionDigits: 3 });
  const clock = new Intl.DateTimeFormat(lang, { hour: '2-digit', minute: '2-digit', hourCycle: 'h23' });
  const seconds = new Intl.DateTimeFormat(lang, { timeStyle: 'medium', hourCycle: 'h23' });
  const zoned = new Intl.DateTimeFormat(lang, { timeStyle: 'long', hourCycle: 'h23' });
  const date = new Intl.DateTimeFormat(lang, { day: 'numeric', month: 'short' });
  // Readable on both backgrounds, and distinct under colour blindness.
  const COLORS = ['#2f7de1', '#d9730d'];
  const axis = { stroke: '#7d8797', grid: { stroke: '#8884', width: 1 }, ticks: { show: false }, font: '11px Inter, system-ui, sans-serif' };
  const tick = (time, step) => (step >= 86400 ? date : step < 60 ? seconds : clock).format(time * 1000);
  const shown = (plot, series, index) => plot.data[series][index ?? plot.data[0].length - 1];

  const options = (element) => ({
    width: element.clientWidth,
    height: HEIGHT,
    padding: [8, 14, 0, 0],
    cursor: { y: false, drag: { x: false } },
    scales: { y: { range: (_, __, most) => [0, most > 0 ? most * 1.1 : 1] } },
    axes: [
      { ...axis, size: 24, space: 64, values: (_, times, __, ___, step) => times.map((time) => tick(time, step)) },
      { ...axis, size: 44, values: (_, values) => values.map((value) => compact.format(value)) },
    ],
    // The legend shows the values under the pointer, and otherwise the latest.
    series: [
      {
        label: ' ',
        value: (plot, _, series, index) => {
          const time = shown(plot, series, index) * 1000;
          return `${date.format(time)} ${zoned.format(time)}`;
        },
      },
      ...JSON.parse(element.dataset.names).map((label, index) => ({
        label,
        stroke: COLORS[index % 2],
        fill: index < 2 ? `${COLORS[index]}18` : undefined,
        dash: index < 2 ? undefined : [4, 4],
        width: 1.5,
        points: { show: false },
        value: (plot, _, series, index) => exact.format(shown(plot, series, index)),
      })),
    ],
  });

  const resized = new ResizeObserver((entries) => {
    for (const { target } of entries) {
      if (!target.isConnected) plots.get(target).destroy();
      else requestAnimationFrame(() => plots.get(target).setSize({ width: target.clientWidth, height: HEIGHT }));
    }
  });

  const draw = () => {
    for (const element of document.querySelectorAll('.chart')) {
      const values = JSON.parse(element.dataset.values);
      if (plots.has(element)) {
        plots.get(element).setData(values);
      } else {
        element.replaceChildren();
        plots.set(element, new uPlot(options(element), values, element));
        for (const name of element.querySelectorAll('th')) name.scope = 'row';
        resized.observe(element);
      }
    }
  };
  draw();
  document.addEventListener('gemel:refreshed', draw);
})();
