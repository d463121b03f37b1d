// Lists the page's accessibility problems: the violations of WCAG 2.2 that a script can detect.
(() => {
  const found = [];
  const say = (e, what) => found.push(`${e.tagName.toLowerCase()}${e.className && typeof e.className === 'string' ? '.' + e.className.replaceAll(' ', '.') : ''} "${(e.textContent || '').trim().slice(0, 30)}": ${what}`);
  const shown = e => {
    const box = e.getBoundingClientRect();
    return box.width > 1 && box.height > 1 && e.checkVisibility({ visibilityProperty: true }) && !e.closest('[aria-hidden=true]');
  };
  const colour = text => { const [r, g, b, a = 1] = text.match(/[\d.]+/g).map(Number); return { r, g, b, a }; };
  const over = (top, below) => ({ r: top.r * top.a + below.r * (1 - top.a), g: top.g * top.a + below.g * (1 - top.a), b: top.b * top.a + below.b * (1 - top.a), a: 1 });
  const grounds = new Map();
  const ground = e => {
    if (!grounds.has(e)) grounds.set(e, findGround(e));
    return grounds.get(e);
  };
  const findGround = e => {
    const layers = [];
    for (; e; e = e.parentElement) {
      const c = colour(getComputedStyle(e).backgroundColor);
      if (c.a > 0) layers.push(c);
      if (c.a === 1) break;
    }
    return layers.reverse().reduce((below, top) => over(top, below), { r: 255, g: 255, b: 255, a: 1 });
  };
  const light = c => {
    const [r, g, b] = [c.r, c.g, c.b].map(v => (v /= 255) <= 0.04045 ? v / 12.92 : ((v + 0.055) / 1.055) ** 2.4);
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  };
  const contrast = (a, b) => { const [low, high] = [light(a), light(b)].sort((x, y) => x - y); return (high + 0.05) / (low + 0.05); };

  let level = 0;
  for (const e of document.querySelectorAll('body *')) {
    if (!shown(e)) continue;
    const style = getComputedStyle(e);
    if ([...e.childNodes].some(n => n.nodeType === 3 && n.data.trim()) && !e.closest('svg, :disabled')) {
      const size = parseFloat(style.fontSize), large = size >= 24 || size >= 18.66 && style.fontWeight >= 700;
      const ratio = contrast(over(colour(style.color), ground(e)), ground(e));
      if (ratio < (large ? 3 : 4.5)) say(e, `text has a contrast of ${ratio.toFixed(2)}`);
    }
    if (/^H[1-6]$/.test(e.tagName)) {
      const is = Number(e.tagName[1]);
      if (is > level + 1) say(e, `a heading of level ${is} follows one of level ${level}`);
      level = is;
    }
    if (!e.matches('a, button, select, textarea, input:not([type=hidden])')) continue;
    const name = e.getAttribute('aria-label') || [...e.labels || []].map(l => l.textContent).join(' ') || (e.matches('input, select, textarea') ? '' : e.textContent);
    if (!name.trim()) say(e, 'has no name');
    if (e.matches(':disabled, a:not(.button), [type=checkbox], [type=radio]')) continue;
    if (innerWidth < 600 && e.getBoundingClientRect().height < 43.5) say(e, `is ${e.getBoundingClientRect().height} px high`);
    const edge = colour(style.borderTopColor), around = ground(e.parentElement);
    if (parseFloat(style.borderTopWidth) && edge.a && Math.max(contrast(edge, around), contrast(ground(e), around)) < 3) say(e, `its edge has a contrast of ${contrast(edge, around).toFixed(2)}`);
  }
  const wide = document.documentElement.scrollWidth - innerWidth;
  if (wide > 0) found.push(`the page is ${wide} px too wide`);
  return found.join('\n');
})()
