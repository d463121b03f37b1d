'use strict';
// Pages work without this script. It adds live updates, opens forms as dialogs, and reports the browser's time zone.

const all = (selector, from = document) => [...from.querySelectorAll(selector)];
const root = document.documentElement;

// load fetches a page and passes the finished request to done. The browser parses the document; the script never turns strings
// into elements.
function load(address, headers, done) {
  const x = new XMLHttpRequest();
  x.open('GET', address);
  x.responseType = 'document';
  x.timeout = 40000; // a poll ends after 25 s, so a longer silence means that the node or the link is lost
  for (const name in headers) x.setRequestHeader(name, headers[name]);
  x.onloadend = () => done(x);
  x.send();
  return x;
}

// A cookie tells the server the browser's time zone. Looking up the zone's name takes a third of the page's load time, so it is
// repeated only when the winter or summer offset changes.
const kept = cookie => document.cookie.split('; ').includes(cookie);
const keep = cookie => { document.cookie = cookie + '; path=/console; samesite=lax; max-age=31536000'; };
const offset = 'usher_offset=' + [0, 6].map(month => new Date(new Date().getFullYear(), month).getTimezoneOffset()).join('.');
if (!kept(offset) || !document.cookie.includes('usher_zone=')) {
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone ?? 'UTC', named = 'usher_zone=' + zone, stored = kept(named);
  keep(offset);
  keep(named);
  if (zone !== root.dataset.zone && !stored && kept(named) && document.querySelector('.frame')) location.reload();
}

// Remove the parameter so that reloading the page does not show "Done." again.
if (new URLSearchParams(location.search).has('done')) {
  const address = new URL(location.href);
  address.searchParams.delete('done');
  history.replaceState(null, '', address);
}

// The user's theme overrides the system's. The server renders it into each page to avoid a flash of the wrong theme.
const themes = ['auto', 'light', 'dark'];
const theme = () => root.dataset.theme ?? 'auto';
function nameTheme() {
  for (const b of all('[data-do=theme]')) {
    b.hidden = false;
    b.textContent = b.dataset[theme()];
  }
}
nameTheme();

const actions = {
  theme() {
    const next = themes[(themes.indexOf(theme()) + 1) % 3];
    if (next === 'auto') delete root.dataset.theme; else root.dataset.theme = next;
    keep('usher_theme=' + next);
    nameTheme();
  },
  copy(button) { // navigator.clipboard requires HTTPS; if copying fails, the text stays selected
    getSelection().selectAllChildren(button.previousElementSibling);
    if (document.execCommand('copy')) button.textContent = button.dataset.said;
  },
};

document.addEventListener('click', event => {
  const button = event.target.closest('[data-do]'), link = event.target.closest('a[data-ask], dialog a[data-leave]');
  if (button) actions[button.dataset.do](button);
  if (!link || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  if ('ask' in link.dataset) openDialog(link.href); else link.closest('dialog').close();
});

// openDialog opens a form as a dialog, which is submitted normally. If the user clicks several links, the last one wins.
let dialogLoad;
function openDialog(address) {
  const before = dialogLoad;
  dialogLoad = load(address, {}, x => {
    if (x !== dialogLoad) return;
    dialogLoad = null;
    const question = x.response?.querySelector('.question');
    if (!question) { location.assign(address); return; }
    const dialog = document.createElement('dialog');
    dialog.setAttribute('aria-labelledby', 'question');
    dialog.append(question);
    dialog.addEventListener('close', () => dialog.remove());
    document.body.append(dialog);
    dialog.showModal();
    dialog.querySelector('input:not([type=hidden]), select, textarea, [data-leave]').focus();
  });
  before?.abort();
}

// A browser suggests values for the whole field. In a list of names, each suggestion therefore repeats the names before it.
document.addEventListener('input', ({ target }) => {
  if (!target.matches('[data-many]')) return;
  const before = target.value.match(/^(.*,\s*)?/)[0];
  for (const o of target.list.options) o.value = before + (o.dataset.name ??= o.value);
});

// Submit only once on a double click. The second response would report a conflict, or replace a token that is shown only once.
document.addEventListener('submit', event => {
  const form = event.target;
  if (event.timeStamp - form.sent < 3000) event.preventDefault(); else form.sent = event.timeStamp;
});

// Reload a page restored by the back button, because it may contain forms that were already submitted.
addEventListener('pageshow', event => { if (event.persisted) location.replace(location.href.split('#')[0]); });

// The "/" key focuses the search field on every page.
addEventListener('keydown', event => {
  const field = document.querySelector('.find input');
  if (event.key !== '/' || !field || event.ctrlKey || event.metaKey || event.altKey || event.target.matches?.('input, textarea, select') || document.querySelector('dialog')) return;
  event.preventDefault();
  field.focus();
});

// Long-poll for the parts of the page that have changed. Hidden tabs do not poll.
let poll, again;
function follow() {
  clearTimeout(again);
  const before = poll;
  poll = null;
  before?.abort();
  if (document.hidden || !document.querySelector('main[data-live]')) return;
  const has = all('[data-part]').map(p => p.dataset.part + '=' + p.dataset.version).join(' ');
  // Chromium's cache serializes requests for the same URL, so each poll uses a unique one.
  poll = load(location.pathname + (location.search ? location.search + '&' : '?') + 'poll=' + Math.random(), { 'Usher-Parts': has }, x => {
    if (x !== poll) return;
    poll = null;
    const news = x.status === 200 && x.response?.body?.dataset.parts; // a proxy may send its own page
    const ended = [401, 403, 404, 410].includes(x.status);
    if (news) renew(x.response);
    else if (!ended) markStale(root.dataset.gone);
    else if (document.querySelector('dialog') || all('input, select, textarea').some(inUse)) markStale(root.dataset.ended); // keep the input
    else location.reload();
    again = setTimeout(follow, news ? 50 : 3000);
  });
}
document.addEventListener('visibilitychange', follow);
follow();

// markStale marks the page as stale. It clears the version of the state part, so that the next poll returns immediately.
function markStale(why) {
  for (const state of all('.live')) {
    state.classList.add('off');
    state.textContent = why;
  }
  for (const part of all('[data-part=state]')) part.dataset.version = '';
  document.querySelector('main').classList.add('old');
}

// renew applies the changed parts. The set of parts can change too, as it does on the home page when the quorum is lost.
function renew(news) {
  const part = (name, from) => from.querySelector(`[data-part="${name}"]`), names = news.body.dataset.parts.split(' ');
  const alarms = () => all('.todo > li').map(a => a.dataset.key), known = alarms();
  document.title = news.title;
  document.querySelector('main').classList.remove('old');
  document.querySelector('main').toggleAttribute('data-live', !('still' in news.body.dataset));
  for (const old of all('main > [data-part]')) if (!names.includes(old.dataset.part)) old.remove();
  let last;
  for (const name of names) {
    const old = part(name, document), now = part(name, news);
    if (old && now) change(old, now); else if (now) last.after(now);
    last = old ?? now;
  }
  for (const day of all('.day')) if (day.at !== undefined) show(day, day.at);
  const first = alarms().find(a => !known.includes(a));
  if (first) document.getElementById('heard').textContent = all('.todo > li').find(a => a.dataset.key === first).querySelector('strong').textContent;
}

// inUse reports whether a form control has the focus or contains unsubmitted input.
function inUse(e) {
  if (e === document.activeElement) return e.matches('input, select, textarea');
  if (e.matches('select')) return e.selectedIndex !== Math.max(0, [...e.options].findIndex(o => o.defaultSelected));
  return e.matches('textarea, input:not([type=hidden])') && (e.value !== e.defaultValue || e.checked !== e.defaultChecked);
}

// change updates old to match now. It modifies only what differs, which preserves focus, selection and scroll position.
function change(old, now) {
  if (old.isEqualNode(now)) return;
  if (old.nodeName !== now.nodeName) { old.replaceWith(now); return; }
  if (old.nodeType !== Node.ELEMENT_NODE) { old.data = now.data; return; }
  if (inUse(old) || old.matches('form') && [...old.elements].some(inUse)) return; // keep the form's original etag
  for (const { name } of [...old.attributes]) if (!now.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of [...now.attributes]) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const rows = Map.groupBy([...old.children].filter(c => c.dataset.key), c => c.dataset.key); // keys may repeat
  let at = old.firstChild;
  for (const want of [...now.childNodes]) {
    const key = want.dataset?.key, have = key ? rows.get(key)?.shift() : at?.dataset?.key ? null : at;
    if (!have) { old.insertBefore(want, at); continue; }
    if (have.contains(document.activeElement)) while (at !== have) { // moving the element would remove its focus
      const gone = at;
      at = at.nextSibling;
      gone.remove();
    }
    if (have === at) at = at.nextSibling; else old.insertBefore(have, at);
    change(have, want);
  }
  while (at) {
    const gone = at;
    at = at.nextSibling;
    gone.remove();
  }
}

// show moves the cursor that all lanes of a chart share, and displays each lane's value at that time.
function show(day, at) {
  const steps = Number(day.dataset.steps), over = at === null || at >= steps, i = over ? steps : Math.max(0, at);
  day.at = over ? undefined : i;
  for (const line of all('.cursor', day)) {
    line.style.visibility = over ? 'hidden' : 'visible';
    for (const x of ['x1', 'x2']) line.setAttribute(x, i / steps * Number(day.dataset.share) + '%');
  }
  for (const lane of all('.lane[data-values]', day)) {
    const out = lane.querySelector('b');
    const value = over ? out.dataset.now : lane.dataset.values.split(' ')[i];
    out.textContent = value + (value && out.dataset.unit);
  }
  const minutes = (Number(day.dataset.from) + i * day.dataset.step) % 1440, when = day.parentElement.querySelector('.when');
  if (when) when.textContent = over ? when.dataset.now : [minutes / 60, minutes % 60].map(n => String(Math.floor(n)).padStart(2, '0')).join(':');
}
document.addEventListener('pointermove', event => {
  const chart = event.target.closest('.chart'), day = chart?.closest('.day[data-steps]');
  for (const other of all('.day')) if (other !== day && other.at !== undefined) show(other, null);
  if (!day) return;
  const box = chart.getBoundingClientRect();
  show(day, Math.round((event.clientX - box.left) / box.width * 100 / Number(day.dataset.share) * Number(day.dataset.steps)));
});
document.addEventListener('keydown', event => {
  const day = event.target.closest?.('.day[data-steps]'), step = { ArrowLeft: -1, ArrowRight: 1, Escape: Infinity }[event.key];
  if (!day || !step) return;
  event.preventDefault();
  show(day, (day.at ?? Number(day.dataset.steps)) + step);
});
