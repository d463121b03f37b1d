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
  /** Whether something was selected when the connection broke. The engine's next message shows whether that has survived. */
  let hadSelections = false;
  /** @type {Record<string, string>} What the user has chosen while the page was not connected, by column. */
  let unsent = {};
  const status = document.getElementById("state");
  const refusal = document.getElementById("refusal");
  /** Whether the page has removed its data, because the user may no longer see it. */
  let isDenied = false;

  /**
   * Shows why the door or the engine has refused a request.
   * @param {Response} response
   * @param {string} body
   */
  const showRefusal = (response, body) => {
    const problem = response.headers.get("Content-Type")?.includes("json") ? JSON.parse(body) : {};
    refusal.firstChild.textContent = problem.detail || problem.title || "The request was refused.";
    refusal.hidden = false;

    isDenied = [401, 403].includes(response.status) || response.type === "opaqueredirect"; // a redirect leads to a sign-in
    if (!isDenied) return;
    document.querySelector(".columns").remove();
    document.getElementById("story").remove();
    socket.close();
  };

  /** @param {Record<string, string[]> | null} selections */
  const showSelections = (selections) => {
    for (const s of form.querySelectorAll("select")) {
      const chosen = selections?.[s.dataset.column];
      s.value = chosen?.length ? s.dataset.column + ":" + chosen[0] : "";
    }
  };

  /**
   * Fetches a part of the page, and replaces the elements that have changed.
   * @param {"data" | "route"} part
   */
  const refresh = async (part) => {
    const number = ++asked[part];
    const address = path + "?part=" + part + location.search.replace("?", "&");
    const response = await fetch(address, { headers: { Accept: "application/json" }, redirect: "manual" }).catch(() => undefined);
    if (!response) {
      if (socket.readyState !== WebSocket.OPEN && !document.body.classList.contains("offline")) {
        document.body.classList.add("offline");
        scrollTo(0, 0);
      }
      return;
    }

    // If the response breaks off, the engine's node may have died. That says nothing about the door.
    const body = await response.text().catch(() => undefined);
    if (body === undefined || number !== asked[part] || isDenied) return;
    document.body.classList.remove("offline");
    if (!response.ok) return showRefusal(response, body);
    refusal.hidden = true;

    const parsed = document.createElement("template");
    parsed.innerHTML = body;
    const focused = document.activeElement.dataset.filter;
    for (const next of [...parsed.content.children]) {
      const old = document.getElementById(next.id);
      const isSame = received[next.id] === next.outerHTML || old?.isEqualNode(next);
      received[next.id] = next.outerHTML;
      if (!old || isSame) continue;
      old.replaceWith(next);
      if (next.id === "steps" && chosenStep) next.querySelector(`li:not(.done) > #${chosenStep}`)?.setAttribute("open", "");
      if (next.dataset.from !== old.dataset.from) scrollTo(0, 0); // the news of a failover is at the top

      // The document was reloaded, or the selections have changed, possibly in another tab.
      if (next.id === "loaded" && !inAddress()) showSelections(JSON.parse(next.dataset.selections));
      if (next.id === "loaded") refresh("data");
    }
    if (focused) document.querySelector(`[data-filter="${CSS.escape(focused)}"]`)?.focus({ preventScroll: true });
  };

  /** @param {{selections: Record<string, string[]>, error?: string}} state */
  const show = (state) => {
    const isLost = hadSelections && !Object.keys(state.selections).length;
    hadSelections = false;
    showSelections(state.selections);
    status.textContent = state.error || (isLost ? "lost, because your session has ended" : "kept in this engine's memory");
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
      if (Object.keys(unsent).length) send();
      else if (!location.search) socket.send("{}");
      else if (!inAddress()) status.textContent = "kept in this engine's memory";
    };
    socket.onmessage = (m) => show(JSON.parse(m.data));
    socket.onclose = () => {
      if (isDenied) return;
      hadSelections ||= !location.search && [...form.querySelectorAll("select")].some((s) => s.value);
      if (demo === undefined) refresh("route"); // A WebSocket does not say why it was refused. The demo's page asks anyway.
      document.body.classList.remove("live");
      status.textContent = "reconnecting";
      setTimeout(connect, wait);
      wait = Math.min(wait * 2, demo === undefined ? 10000 : 1000);
    };
  };

  /** Sends the user's choices to the engine. */
  const send = () => {
    /** @type {Record<string, string>} */
    const filters = {};
    // The engine does not know the selections in the address, and its response replaces them.
    if (inAddress()) for (const s of form.querySelectorAll("select")) filters[s.dataset.column] = s.value;
    const chosen = Object.entries({ ...filters, ...unsent }).map(([name, f]) => [name, f ? [f.slice(name.length + 1)] : []]);
    socket.send(JSON.stringify({ select: Object.fromEntries(chosen) }));
    unsent = {};
  };

  /**
   * Selects a value, and reports whether that was possible at once. Otherwise the next connection sends it.
   * @param {string} column
   * @param {string} filter COLUMN:VALUE, or "" for any value
   */
  const select = (column, filter) => {
    unsent[column] = filter;
    const isOpen = socket.readyState === WebSocket.OPEN;
    if (isOpen) send();
    return isOpen;
  };

  /**
   * Presses one of the demo's buttons. If that fails, it shows the reason beside the button.
   * @param {HTMLButtonElement} button
   */
  const press = async (button) => {
    const response = await fetch(path + "/" + button.dataset.press, { method: "POST" }).catch(() => undefined);
    if (!response?.ok) button.nextElementSibling.textContent = "That failed: " + (response ? await response.text() : "no response");
    await refresh("route");
    if (response?.ok && button.dataset.shows) document.getElementById(button.dataset.shows)?.scrollIntoView({ block: "nearest" });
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
    if (!isDenied) setTimeout(follow, 1000);
  };
  if (demo !== undefined) setTimeout(follow, 1000);
})();
