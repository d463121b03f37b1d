// Keeps the selections in the engine's memory over a WebSocket, and the page up to date. Without this script, the form and the
// charts still filter, through the address of the page.
(() => {
  const { path, demo } = document.body.dataset;
  const form = document.querySelector("form");
  /** @type {WebSocket} */
  let socket;
  let wait = 500;
  /** @type {Record<string, number>} The number of the newest request for each part, so that a late response is ignored. */
  const asked = { data: 0, route: 0 };
  /** @type {Record<string, string>} Each element as the engine last sent it. The page's own copy differs once a step is opened. */
  const received = {};
  /** The ID of the step that the visitor has opened out of turn, or "". */
  let chosenStep = "";

  /**
   * Fetches a part of the page, and replaces the elements that have changed.
   * @param {"data" | "route"} part
   */
  const refresh = async (part) => {
    const number = ++asked[part];
    const parsed = document.createElement("template");
    try {
      const response = await fetch(path + "?part=" + part);
      if (!response.ok || response.redirected) return;
      parsed.innerHTML = await response.text();
    } catch {
      if (socket.readyState !== WebSocket.OPEN && !document.body.classList.contains("offline")) {
        document.body.classList.add("offline");
        scrollTo(0, 0);
      }
      return;
    }
    if (number !== asked[part]) return;
    document.body.classList.remove("offline");
    const focused = document.activeElement.dataset.filter;
    for (const next of [...parsed.content.children]) {
      const old = document.getElementById(next.id);
      const isSame = received[next.id] === next.outerHTML || old?.isEqualNode(next);
      received[next.id] = next.outerHTML;
      if (!old || isSame) continue;
      old.replaceWith(next);
      if (next.id === "steps" && chosenStep) next.querySelector(`li:not(.done) > #${chosenStep}`)?.setAttribute("open", "");
      if (next.dataset.from !== old.dataset.from) scrollTo(0, 0); // the news of a failover is at the top
    }
    if (focused) document.querySelector(`[data-filter="${CSS.escape(focused)}"]`)?.focus({ preventScroll: true });
  };

  /** @param {{selections: Record<string, string[]>, error?: string}} state */
  const show = (state) => {
    for (const s of form.querySelectorAll("select")) {
      const chosen = state.selections[s.dataset.column];
      s.value = chosen?.length ? s.dataset.column + ":" + chosen[0] : "";
    }
    document.getElementById("state").textContent = state.error || "kept in this engine's memory";
    history.replaceState(null, "", path); // the address no longer holds the selections
    refresh("data");
    refresh("route");
  };

  const inAddress = () => new URLSearchParams(location.search).has("filter");

  const connect = () => {
    socket = new WebSocket(location.origin.replace(/^http/, "ws") + path + "/ws");
    socket.onopen = () => {
      wait = 500;
      document.body.classList.add("live");
      if (!location.search) socket.send("{}");
      else if (!inAddress()) document.getElementById("state").textContent = "kept in this engine's memory";
    };
    socket.onmessage = (m) => show(JSON.parse(m.data));
    socket.onclose = () => {
      document.body.classList.remove("live");
      document.getElementById("state").textContent = "reconnecting";
      setTimeout(connect, wait);
      wait = Math.min(wait * 2, demo === undefined ? 10000 : 1000);
    };
  };

  /**
   * Selects a value, and reports whether that was possible.
   * @param {string} column
   * @param {string} filter COLUMN:VALUE, or "" for any value
   */
  const select = (column, filter) => {
    if (socket.readyState !== WebSocket.OPEN) return false;
    /** @type {Record<string, string>} */
    const filters = {};
    // The engine does not know the selections in the address, and its response replaces them.
    if (inAddress()) for (const s of form.querySelectorAll("select")) filters[s.dataset.column] = s.value;
    filters[column] = filter;
    const chosen = Object.entries(filters).map(([name, f]) => [name, f ? [f.slice(name.length + 1)] : []]);
    socket.send(JSON.stringify({ select: Object.fromEntries(chosen) }));
    return true;
  };

  /**
   * Presses one of the demo's buttons. If that fails, it shows the reason beside the button.
   * @param {HTMLButtonElement} button
   */
  const press = async (button) => {
    const response = await fetch(path + "/" + button.dataset.press, { method: "POST" }).catch(() => undefined);
    if (!response?.ok) button.nextElementSibling.textContent = "That failed: " + (response ? await response.text() : "no response");
    refresh("route");
  };

  form.addEventListener("change", (e) => select(e.target.dataset.column, e.target.value));
  document.addEventListener("click", (e) => {
    const bar = e.target.closest("[data-filter]");
    if (bar && select(bar.dataset.of, bar.hasAttribute("aria-current") ? "" : bar.dataset.filter)) e.preventDefault();
    if (e.target.matches("[data-press]")) press(e.target);
    if (e.target.matches("#steps summary")) chosenStep = e.target.parentElement.open ? "" : e.target.parentElement.id;
  });
  connect();

  // The demo's page follows the cluster.
  const follow = async () => {
    if (!document.hidden) await refresh("route");
    setTimeout(follow, 1000);
  };
  if (demo !== undefined) setTimeout(follow, 1000);
})();
