// @ts-check
// usher appends this to Shiny's script. It keeps the page's session when its connection drops. protocol.go describes the messages.
(() => {
  'use strict';
  /** @typedef {{reconnecting: string, ended: string, reload: string}} Texts */
  /** @typedef {{id: string, got: number, grace: number, texts: Texts, end?: number}} Control */
  /** @typedef {string | Blob | ArrayBuffer} Data */

  /** @type {{createSocket?: () => EventTarget, shinyapp?: {$allowReconnect: boolean | string}}} */
  const shiny = Reflect.get(window, 'Shiny');
  if (!shiny || shiny.createSocket) return;

  const controlPrefix = 'usher:', continues = 0, endsText = 1;
  const normal = 1000, abnormal = 1006, replaced = 4000; // close codes
  const refusals = [0, 401, 403, 404, 410]; // 0 is a redirect, such as to a sign-in
  const maxKept = 4 << 20, maxRepeats = 8;
  const silence = 11000, firstAttempt = 2000, probeTimeout = 5000, retryEvery = 500, noticeAfter = 1500; // milliseconds

  /** @type {(data: Data) => number} */
  const size = data => typeof data === 'string' ? data.length : data instanceof Blob ? data.size : data.byteLength;
  /** @type {() => boolean} Whether Shiny opens a new session when this one has ended. */
  const startsOver = () => shiny.shinyapp?.$allowReconnect === 'force';
  /** @type {() => void} */
  const hideNotice = () => document.getElementById('usher-notice')?.remove();

  /** @type {(state: 'reconnecting' | 'ended', texts: Texts) => void} */
  const showNotice = (state, texts) => {
    const notice = document.createElement('div'), button = document.createElement('button');
    notice.id = 'usher-notice';
    notice.dataset.state = state;
    notice.setAttribute('role', 'alert');
    notice.style.cssText = 'position:fixed;top:0;left:50%;transform:translateX(-50%);z-index:100000;padding:6px 14px;' +
      'width:max-content;max-width:100%;box-sizing:border-box;' +
      'border-radius:0 0 6px 6px;background:#333;color:#fff;font:14px/1.5 system-ui,sans-serif';
    button.style.cssText = 'margin-left:1em;border:0;background:none;color:inherit;font:inherit;text-decoration:underline;cursor:pointer';
    button.textContent = texts.reload;
    button.onclick = () => location.reload();
    notice.append(texts[state], button);
    hideNotice();
    document.body.append(notice);
  };

  // Socket looks like one WebSocket to Shiny, and uses one link after another.
  class Socket extends EventTarget {
    constructor() {
      super();
      this.url = location.origin + location.pathname.replace(/\/?$/, '/websocket/');
      /** @type {number} */
      this.readyState = WebSocket.CONNECTING;
      /** @type {WebSocket | null} */
      this.link = null;
      /** @type {Control | null} An engine that does not resume sends none, and messages then pass unchanged. */
      this.greeting = null;
      /** @type {Data[]} The messages that the engine has not acknowledged. */
      this.kept = [];
      /** @type {Uint8Array[]} The pieces of the message that is arriving. */
      this.pieces = [];
      this.keptSize = 0;
      this.first = 0; // the number of kept[0]
      this.sent = 0;
      this.received = 0;
      this.lostAt = 0; // when the gap began, or 0
      this.greetedAt = 0;
      this.lostAfter = -1; // the number of pieces that had arrived when the last gap began
      this.repeats = 0; // how many links in a row have failed at once, and at the same piece
      this.timer = 0; // for the next attempt, or for a silent link
      this.noticeTimer = 0;
      this.close = () => {
        // The browser may already have closed the link, with a code that is not final.
        if (this.greeting) navigator.sendBeacon(this.address());
        this.finish(normal);
      };
      addEventListener('pagehide', this.close);
      this.connect();
    }

    /** @param {Data} data */
    send(data) {
      if (this.readyState !== WebSocket.OPEN || size(data) === 0) return; // An empty message would pass for an echo.
      this.kept.push(data);
      this.keptSize += size(data);
      if (!this.lostAt) {
        this.link?.send(data);
        this.sent++;
      }
      // What has been sent has probably arrived. If not, the next greeting tells.
      while (this.keptSize > maxKept && this.first < this.sent) this.forget(this.first + 1);
      if (this.keptSize > maxKept) this.end(abnormal);
    }

    /** @param {number} got */
    forget(got) {
      for (const data of this.kept.splice(0, got - this.first)) this.keptSize -= size(data);
      this.first = Math.max(this.first, got);
    }

    /** @param {Event} event */
    emit(event) {
      /** @type {unknown} */
      const handler = Reflect.get(this, 'on' + event.type);
      if (typeof handler === 'function') handler.call(this, event);
      this.dispatchEvent(event);
    }

    /** @returns {string} */
    address() {
      return this.url + '?usher-resume=' + (this.greeting ? this.greeting.id + '&got=' + this.received : 'new');
    }

    /** @param {number} patience */
    connect(patience = silence) {
      this.link = new WebSocket(this.address().replace('http', 'ws'));
      this.link.binaryType = 'arraybuffer';
      this.link.onopen = () => {
        if (this.greeting) return;
        this.readyState = WebSocket.OPEN;
        hideNotice();
        this.emit(new Event('open'));
      };
      this.link.onmessage = event => this.receive(event.data);
      this.link.onclose = event => this.lose(event.code);
      if (this.greeting) this.watch(patience);
    }

    /** @param {number} delay @param {() => void} action */
    schedule(delay, action) {
      clearTimeout(this.timer);
      this.timer = setTimeout(action, delay);
    }

    /**
     * Gives up a link that stays silent. The second timer lets a page that was frozen or blocked first read what has arrived.
     * @param {number} patience
     */
    watch(patience) {
      this.schedule(patience, () => this.schedule(1000, () => this.lose(abnormal)));
    }

    /** @param {string | ArrayBuffer} data */
    receive(data) {
      if (typeof data === 'string' && data.startsWith(controlPrefix)) return this.control(JSON.parse(data.slice(controlPrefix.length)));
      if (!this.greeting) return this.emit(new MessageEvent('message', {data}));
      if (this.lostAt) return this.end(abnormal); // An older engine has opened a new session.
      this.watch(silence);
      if (data === '') return this.link?.send('');
      this.received++;
      const message = typeof data === 'string' ? data : this.assemble(new Uint8Array(data));
      if (message !== null) this.emit(new MessageEvent('message', {data: message}));
    }

    /** @param {Uint8Array} piece @returns {string | ArrayBuffer | null} the message that the piece completes */
    assemble(piece) {
      const marker = piece[piece.length - 1];
      this.pieces.push(piece.subarray(0, -1));
      if (marker === continues) return null;
      const whole = new Uint8Array(this.pieces.reduce((n, part) => n + part.length, 0));
      let offset = 0;
      for (const part of this.pieces.splice(0)) {
        whole.set(part, offset);
        offset += part.length;
      }
      return marker === endsText ? new TextDecoder().decode(whole) : whole.buffer;
    }

    /** @param {Control} message */
    control(message) {
      if (message.end) return this.end(message.end);
      if (message.id) {
        this.greeting = message;
        this.greetedAt = Date.now();
      } else {
        this.link?.send('');
      }
      this.watch(silence);
      this.forget(message.got);
      if (!this.lostAt) return;
      if (message.got < this.first) return this.end(abnormal);
      for (const data of this.kept) this.link?.send(data);
      this.sent = this.first + this.kept.length;
      this.lostAt = 0;
      clearTimeout(this.noticeTimer);
      hideNotice();
    }

    /** Handles the end of a link, or a failed attempt. @param {number} code */
    lose(code) {
      const greeting = this.greeting;
      if (!greeting || code === normal) return this.end(code);
      this.detach(replaced);
      if (!this.lostAt) {
        // Something on the way may refuse one piece, such as a proxy with a size limit. No further link would get past it.
        const failsAgain = this.received === this.lostAfter && Date.now() - this.greetedAt < firstAttempt;
        this.repeats = failsAgain ? this.repeats + 1 : 0;
        if (this.repeats >= maxRepeats) return this.end(abnormal);
        this.lostAfter = this.received;
        this.lostAt = Date.now();
        this.noticeTimer = setTimeout(() => showNotice('reconnecting', greeting.texts), noticeAfter);
        if (failsAgain) this.schedule(retryEvery * 2 ** (this.repeats - 1), () => this.connect());
        else this.connect(firstAttempt);
      } else if (Date.now() - this.lostAt > greeting.grace) {
        this.end(abnormal);
      } else {
        this.schedule(retryEvery * (0.5 + Math.random()), () => this.probe());
      }
    }

    // probe asks before the next attempt, because browsers hide why a WebSocket has failed, and delay new ones after many failures.
    async probe() {
      const abort = new AbortController();
      this.schedule(probeTimeout, () => abort.abort());
      const response = await fetch(this.address(), {redirect: 'manual', cache: 'no-store', signal: abort.signal}).catch(() => null);
      if (this.readyState === WebSocket.CLOSED) return;
      if (!response) return this.lose(abnormal);
      if (response.status === 204) return this.connect();
      const nodeIsLost = response.headers.get('X-Usher-Error') === 'page_unreachable';
      if (refusals.includes(response.status) || nodeIsLost && startsOver()) return this.end(abnormal);
      this.lose(abnormal);
    }

    /** @param {number} code */
    detach(code) {
      clearTimeout(this.timer);
      if (!this.link) return;
      this.link.onopen = this.link.onmessage = this.link.onclose = null;
      this.link.close(code);
      this.link = null;
    }

    /** Ends the session, and tells the user. @param {number} code */
    end(code) {
      this.finish(code);
      if (this.greeting && !startsOver()) showNotice('ended', this.greeting.texts);
    }

    /** @param {number} code */
    finish(code) {
      if (this.readyState === WebSocket.CLOSED) return;
      this.readyState = WebSocket.CLOSED;
      this.detach(normal);
      clearTimeout(this.noticeTimer);
      hideNotice();
      removeEventListener('pagehide', this.close);
      setTimeout(() => this.emit(new CloseEvent('close', {code})));
    }
  }

  shiny.createSocket = () => new Socket();
  // The session has ended at pagehide, so a page that the Back button brings out of the browser's cache needs a new one.
  addEventListener('pageshow', event => event.persisted && location.reload());
})();
