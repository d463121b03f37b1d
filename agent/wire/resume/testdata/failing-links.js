// Runs resume.js for 135 seconds of fake time, with links that fail after their greeting. The argument is how many milliseconds a link
// lasts. It prints the number of links and the state of the notice.
'use strict';
const fs = require('fs'), vm = require('vm');

let now = 1e6, timers = [], serial = 0, links = 0, notice = null;
const until = now + 135000, lasts = Number(process.argv[2]);

const schedule = (action, delay = 0) => {
  timers.push({id: ++serial, at: now + delay, action});
  return serial;
};

class Link {
  static CONNECTING = 0;
  static OPEN = 1;
  static CLOSED = 3;
  constructor() {
    links++;
    schedule(() => {
      this.onopen?.();
      this.onmessage?.({data: 'usher:{"id": "x", "got": 0, "grace": 120000, "texts": {}}'});
      schedule(() => this.onclose?.({code: 1006}), lasts);
    }, 20);
  }
  send() {}
  close() {}
}

const Shiny = {}, ignore = () => {};
vm.runInNewContext(fs.readFileSync('resume.js', 'utf8'), {
  window: {Shiny}, location: {origin: 'http://app.example', pathname: '/'}, addEventListener: ignore, removeEventListener: ignore,
  WebSocket: Link, EventTarget, Event, CloseEvent: Event, Date: {now: () => now},
  setTimeout: schedule, clearTimeout: id => { timers = timers.filter(t => t.id !== id); },
  document: {
    createElement: () => ({style: {}, dataset: {}, setAttribute: ignore, append: ignore, remove: () => { notice = null; }}),
    getElementById: () => notice, body: {append: element => { notice = element; }},
  },
});
Shiny.createSocket();
while (timers.length > 0 && now < until) {
  const next = timers.sort((a, b) => a.at - b.at).shift();
  now = next.at;
  next.action();
}
console.log(links, 'links, notice', notice?.dataset.state ?? 'none');
