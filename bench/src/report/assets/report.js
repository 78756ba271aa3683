// Charts of the report: from what page.rs wrote to options of ECharts. `option` and `key` need no browser, so that tests
// draw every chart without one.
var report = (function () {
  'use strict';

  // `lines` are told apart by people with any kind of colour vision (Okabe and Ito). `scale` and `heat` are for what has
  // an order: each step is further from the background than the one before, in brightness and not in hue alone.
  var LIGHT = { ink: '#1f2933', faint: '#52606d', grid: '#e4e7eb', panel: '#ffffff',
    lines: ['#d55e00', '#0072b2', '#009e73', '#b8548f', '#7b6f00', '#2a8fc9', '#52606d', '#8c4a9e', '#a3412a', '#1f2933'],
    scale: ['#e08a1e', '#c9542b', '#9b2a5f', '#5a1e78', '#150b3d'],
    heat: ['#fcd9b0', '#f2993f', '#c04e00', '#4a1800'] };
  var DARK = { ink: '#e8ecf1', faint: '#a9b4c0', grid: '#323f4b', panel: '#1b2027',
    lines: ['#ff8c42', '#4ea8de', '#3ccf9f', '#e6a0c4', '#d8c94a', '#8fd3f4', '#9aa5b1', '#c39bd3', '#f1948a', '#e8ecf1'],
    scale: ['#8a63c9', '#c95a9c', '#ef7560', '#f9ab4f', '#fdf0a6'],
    heat: ['#57341c', '#a3561d', '#ff9a4d', '#ffe9d6'] };

  // The library measures texts by it, so it has to be what the page uses.
  var FONT = "system-ui, 'Segoe UI', 'Helvetica Neue', Arial, sans-serif";
  var NARROW = 520;

  // `number` with so many digits, or all of those before the point if they are more; as in unit.rs.
  function rounded(number, digits) {
    var whole = number === 0 ? 1 : Math.floor(Math.log10(Math.abs(number))) + 1;
    var scale = Math.pow(10, Math.max(0, digits - whole));
    var parts = String(Math.round(Math.abs(number) * scale) / scale).split('.');
    parts[0] = parts[0].replace(/\B(?=(\d{3})+$)/g, ',');
    return (number < 0 ? '-' : '') + parts.join('.');
  }

  function duration(us) {
    if (us < 999.5) return rounded(us, 3) + ' µs';
    if (us < 999500) return rounded(us / 1e3, 3) + ' ms';
    return rounded(us / 1e6, 3) + ' s';
  }

  function count(number) {
    return rounded(number, 3);
  }

  var FORMATS = { us: duration, count: count,
    seconds: function (number) { return rounded(number, 3) + ' s'; },
    percent: function (number) { return rounded(number, 4) + ' %'; },
    bytes: function (number) { return rounded(number, 3) + ' B'; },
    percentile: function (rarity) { return 'p' + rounded(100 - 100 / rarity, 9); } };

  // Room for the widest label of an axis.
  var ROOM = { us: 54, count: 70, seconds: 46, percent: 50, bytes: 54, percentile: 54 };

  function mixed(colours, part) {
    var at = Math.min(part * (colours.length - 1), colours.length - 1.000001), from = Math.floor(at);
    var channel = function (colour, start) { return parseInt(colour.slice(start, start + 2), 16); };
    return '#' + [1, 3, 5].map(function (start) {
      var a = channel(colours[from], start), b = channel(colours[from + 1], start);
      return ('0' + Math.round(a + (b - a) * (at - from)).toString(16)).slice(-2);
    }).join('');
  }

  function axis(given, palette, place, isNarrow) {
    var isX = place === 'x';
    return {
      type: given.is_log ? 'log' : 'value', logBase: 10, name: given.name, nameLocation: isX ? 'middle' : 'end',
      nameGap: isX ? 28 : 10, nameTextStyle: { color: palette.faint, align: isX ? 'center' : 'left' },
      scale: !given.from_zero, min: given.unit === 'percentile' ? 1 : undefined, splitNumber: isNarrow && isX ? 3 : 5,
      axisLabel: { color: palette.faint, formatter: FORMATS[given.unit], hideOverlap: true },
      axisLine: { show: isX, lineStyle: { color: palette.faint } },
      splitLine: { lineStyle: { color: palette.grid } }, minorSplitLine: { show: false }
    };
  }

  // The page has the legend: there it takes the lines that it needs.
  function base(palette, left) {
    return {
      animation: false, backgroundColor: 'transparent', color: palette.lines,
      textStyle: { color: palette.ink, fontFamily: FONT },
      grid: { left: left, right: 22, top: 30, bottom: 46 }, legend: { show: false },
      tooltip: { trigger: 'axis', confine: true, backgroundColor: palette.panel, borderColor: palette.grid,
        textStyle: { color: palette.ink } }
    };
  }

  function colours(chart, palette) {
    if (chart.is_ordered) {
      var last = Math.max(chart.lines.length - 1, 1);
      return chart.lines.map(function (_, at) { return mixed(palette.scale, at / last); });
    }
    var colour = -1;
    return chart.lines.map(function (line) {
      // A dashed line has the colour of what it stands beside.
      colour += line.is_dashed ? 0 : 1;
      return palette.lines[colour % palette.lines.length];
    });
  }

  function lines(chart, palette, isNarrow) {
    var option = base(palette, ROOM[chart.y.unit]);
    var x = FORMATS[chart.x.unit], y = FORMATS[chart.y.unit];
    option.xAxis = axis(chart.x, palette, 'x', isNarrow);
    option.yAxis = axis(chart.y, palette, 'y', isNarrow);
    option.tooltip.formatter = function (points) {
      var rows = points.map(function (point) {
        return point.marker + ' ' + escape(point.seriesName) + ' <b>' + y(point.value[1]) + '</b>';
      });
      return [x(points[0].value[0])].concat(rows).join('<br>');
    };
    var colour = colours(chart, palette);
    option.series = chart.lines.map(function (line, number) {
      return { type: 'line', name: line.name, data: line.points, showSymbol: line.points.length < 24, symbolSize: 6,
        color: colour[number], lineStyle: { width: 2, type: line.is_dashed ? 'dashed' : 'solid' } };
    }).concat(chart.y.limits.map(function (limit) {
      return { type: 'line', name: limit.name, data: limit.points, showSymbol: false, silent: true, color: palette.ink,
        lineStyle: { width: 1.5, type: 'dashed' }, tooltip: { show: false } };
    }));
    return option;
  }

  // Each line stands on those before it. Drawn from the top down, every area covers the lower part of the one behind.
  function areas(chart, palette, isNarrow) {
    var option = lines(chart, palette, isNarrow);
    var sums = chart.lines[0].points.map(function () { return 0; });
    var y = FORMATS[chart.y.unit], x = FORMATS[chart.x.unit];
    option.series.forEach(function (series, number) {
      series.data = chart.lines[number].points.map(function (point, at) {
        return [point[0], sums[at] += point[1], point[1]];
      });
      series.showSymbol = false;
      series.lineStyle = { width: 1 };
      series.areaStyle = { opacity: 1, color: mixed([palette.panel, series.color], 0.45) };
    });
    option.series.reverse();
    option.tooltip.formatter = function (points) {
      var areas = points.filter(function (point) { return point.value.length === 3; });
      var rows = areas.map(function (point) {
        return point.marker + ' ' + escape(point.seriesName) + ' <b>' + y(point.value[2]) + '</b>';
      });
      return [x(points[0].value[0])].concat(rows.reverse()).join('<br>');
    };
    option.series.push(marks(chart.marks, Math.max.apply(null, sums), palette, isNarrow));
    return option;
  }

  // A line up to `top` at each mark, with its name above.
  function marks(marks, top, palette, isNarrow) {
    var isCrowded = marks.length > (isNarrow ? 12 : 40), data = [];
    marks.forEach(function (mark) {
      var label = { show: !isCrowded, position: 'top', color: palette.ink, formatter: mark.name };
      data.push([mark.at, 0], { value: [mark.at, top], label: label }, [mark.at, null]);
    });
    return { type: 'line', data: data, silent: true, symbolSize: 0, showAllSymbol: true, color: palette.ink,
      lineStyle: { width: 1, type: 'dashed' }, tooltip: { show: false } };
  }

  // Every so many columns a label: at most `most` of them, at round times.
  function labelEvery(columns, most) {
    var steps = [1, 2, 5, 10, 25, 50, 100];
    return steps.find(function (step) { return columns / step <= most; }) || 100;
  }

  // The name of a band that holds 1, 3, 10, 30 ... microseconds; other bands have none.
  function roundName(from, to, isFine) {
    for (var power = 1; power < 1e9; power *= 10) {
      if (from <= power && power < to) return duration(power);
      if (isFine && from <= 3 * power && 3 * power < to) return duration(3 * power);
    }
    return '';
  }

  function heat(chart, palette, isNarrow) {
    var option = base(palette, ROOM.us);
    var cells = [], low = chart.bands_us.length, high = 0;
    chart.columns.forEach(function (column, at) {
      column.forEach(function (cell) {
        cells.push([at, cell[0], Math.log10(cell[1] + 1), cell[1]]);
        low = Math.min(low, cell[0]);
        high = Math.max(high, cell[0]);
      });
    });
    var bounds = chart.bands_us.slice(low, high + 2);
    cells.forEach(function (cell) { cell[1] -= low; });
    var seconds = chart.columns.map(function (_, at) { return FORMATS.seconds(at * chart.span_ms / 1e3); });
    var every = labelEvery(seconds.length, isNarrow ? 4 : 8);
    option.xAxis = { type: 'category', data: seconds, axisTick: { show: false }, name: 'time', nameLocation: 'middle',
      nameGap: 28, nameTextStyle: { color: palette.faint },
      axisLabel: { color: palette.faint, interval: function (at) { return at % every === 0; } },
      axisLine: { lineStyle: { color: palette.faint } } };
    var names = bounds.slice(0, -1).map(function (from, at) { return roundName(from, bounds[at + 1], high - low < 20); });
    option.yAxis = { type: 'category', data: bounds.slice(0, -1), name: 'latency', nameLocation: 'end', nameGap: 10,
      nameTextStyle: { color: palette.faint, align: 'left' }, axisTick: { show: false }, axisLine: { show: false },
      axisLabel: { color: palette.faint, interval: function (at) { return names[at] !== ''; },
        formatter: function (_, at) { return names[at]; } } };
    option.visualMap = { show: false, min: Math.log10(2), max: Math.log10(most(chart) + 1), dimension: 2,
      inRange: { color: palette.heat } };
    option.tooltip.trigger = 'item';
    option.tooltip.formatter = function (cell) {
      var band = cell.value[1];
      return seconds[cell.value[0]] + '<br>' + duration(bounds[band]) + ' to ' + duration(bounds[band + 1]) + ': <b>' +
        count(cell.value[3]) + '</b> requests';
    };
    option.series = [{ type: 'heatmap', data: cells }];
    return option;
  }

  // Requests in the fullest cell of a heat map.
  function most(chart) {
    return chart.columns.reduce(function (most, column) {
      return column.reduce(function (most, cell) { return Math.max(most, cell[1]); }, most);
    }, 1);
  }

  function bars(chart, palette, isNarrow) {
    var option = base(palette, isNarrow ? 96 : 130);
    option.grid.top = 8;
    option.yAxis = { type: 'category', inverse: true, data: chart.categories, axisTick: { show: false },
      axisLabel: { color: palette.ink, width: isNarrow ? 86 : 118, overflow: 'truncate' }, axisLine: { show: false } };
    option.xAxis = axis({ name: chart.name, unit: chart.unit, from_zero: true }, palette, 'x', isNarrow);
    option.tooltip.valueFormatter = FORMATS[chart.unit];
    option.series = chart.series.map(function (series) {
      return { type: 'bar', name: series.name, data: series.values, stack: 'all', barMaxWidth: 26 };
    });
    return option;
  }

  function escape(text) {
    return String(text).replace(/&/g, '&amp;').replace(/</g, '&lt;').replace(/>/g, '&gt;').replace(/"/g, '&quot;');
  }

  function option(chart, isDark, width) {
    var palette = isDark ? DARK : LIGHT;
    return { lines: lines, areas: areas, heat: heat, bars: bars }[chart.kind](chart, palette, (width || 900) < NARROW);
  }

  // What the colours of a chart mean, as HTML: a name for each line, or a scale. A click on a name hides its line.
  function key(chart, isDark) {
    var palette = isDark ? DARK : LIGHT;
    if (chart.kind === 'heat') {
      return '<span>1</span><span class="ramp" style="background:linear-gradient(to right,' + palette.heat.join(',') +
        ')"></span><span>' + count(most(chart)) + ' requests in ' + FORMATS.seconds(chart.span_ms / 1e3) + '</span>';
    }
    var limits = chart.y ? chart.y.limits : [], named = (chart.lines || chart.series).concat(limits);
    if (named.length < 2) return '';
    var colour = chart.lines ? colours(chart, palette) : palette.lines;
    return named.map(function (one, at) {
      var style = (one.is_dashed ? 'dashed ' : 'solid ') +
        (limits.includes(one) ? palette.ink : colour[at % colour.length]);
      return '<button type="button" aria-pressed="true"><i style="border-top:4px ' + style + '"></i>' +
        escape(one.name) + '</button>';
    }).join('');
  }

  // In a browser: every chart into its place, again when theme or width change, and as wide as the paper when printed.
  function show() {
    var charts = JSON.parse(document.getElementById('charts').textContent);
    var dark = window.matchMedia('(prefers-color-scheme: dark)');
    var drawn = charts.map(function (chart, number) {
      var place = echarts.init(document.getElementById('chart-' + number), null, { renderer: 'svg' });
      document.getElementById('key-' + number).addEventListener('click', function (event) {
        var name = event.target.closest('button');
        if (!name) return;
        name.setAttribute('aria-pressed', name.getAttribute('aria-pressed') !== 'true');
        place.dispatchAction({ type: 'legendToggleSelect', name: name.textContent });
      });
      return place;
    });
    function draw(isDark) {
      drawn.forEach(function (place, number) {
        document.getElementById('key-' + number).innerHTML = key(charts[number], isDark);
        place.resize();
        place.setOption(option(charts[number], isDark, place.getWidth()), true);
      });
    }
    var width = window.innerWidth;
    draw(dark.matches);
    dark.addEventListener('change', function () { draw(dark.matches); });
    window.addEventListener('resize', function () {
      // A phone's address bar changes the height all the time.
      if (window.innerWidth !== width) draw(dark.matches);
      width = window.innerWidth;
    });
    window.addEventListener('beforeprint', function () { draw(false); });
    window.addEventListener('afterprint', function () { draw(dark.matches); });
    document.querySelectorAll('time').forEach(function (time) {
      var date = new Date(Number(time.dateTime) * 1000);
      time.textContent = date.toLocaleString(undefined, { dateStyle: 'medium', timeStyle: 'short' });
    });
  }

  return { option: option, key: key, write: function (unit, figure) { return FORMATS[unit](figure); }, show: show };
})();
