# shellcheck shell=bash
# Chromium at the built-in engine, at Shiny and at Jupyter. Sourced by clients/run.sh.
# shellcheck disable=SC2154

browser_runs=no browser_in='' browser_out='' browser_pid='' answer=''

open_browser() {
  note "$(chromium --version 2>/dev/null)"
  mkdir "$work/profile"
  coproc BROWSER { exec "$work/clients" --chromium chromium --profile "$work/profile" 2>"$work/browser.log"; }
  browser_pid=$BROWSER_PID
  exec {browser_in}>&"${BROWSER[1]}" {browser_out}<&"${BROWSER[0]}" # subshells do not inherit a coprocess's descriptors
  browser_runs=yes
  if ! browser ask 1+1 || [ "$answer" != 2 ]; then
    check "Chromium starts and calculates 1+1 ($answer, $(tail -n 1 "$work/browser.log"))" false
    close_browser
    return 1
  fi
}

# browser COMMAND... sends a command to the browser driver and stores its reply in $answer.
browser() {
  answer='the browser is gone'
  printf '%s\n' "$*" >&"$browser_in" || return 1
  IFS= read -r -t 120 answer <&"$browser_out" || return 1
  case $answer in
    'ok '*) answer=${answer#ok } ;;
    *) return 1 ;;
  esac
}

# page JS evaluates the expression in the page and prints the result.
page() {
  browser ask "$1" || true
  printf '%s' "$answer"
}

# sees SECONDS JS waits until the expression is neither empty nor false.
sees() { browser until "$1" "$2"; }

close_browser() {
  [ "$browser_runs" = yes ] || return 0
  browser_runs=no
  printf 'quit\n' >&"$browser_in" || true # closing the pipe is not enough: the agents inherited it
  wait "$browser_pid" 2>/dev/null || true
  exec {browser_in}>&- {browser_out}<&-
  rm -rf "$work/profile"
}

text_of() { printf 'document.querySelector("%s")?.textContent' "$1"; }

# who_answers prints the node whose engine serves the page.
who_answers() { page 'fetch("/",{cache:"no-store"}).then(r => r.headers.get("X-Usher-Node"))'; }

# other A B prints the numbers of the nodes other than A and B.
other() {
  local n
  for n in 1 2 3; do if [ "$n" != "$1" ] && [ "$n" != "$2" ]; then printf '%s' "$n"; fi; done
}

seat='[...document.querySelectorAll("dl.seat div")].map(d => d.children[0].textContent + ": " + d.children[1].textContent).join("; ")'

part_chromium() {
  need chromium:chromium curl:curl || return 0
  mkdir "$work/documents"
  printf 'region,amount\nnorth,1\nsouth,2\nsouth,3\n' >"$work/documents/sales.csv"
  engine=builtin
  start_cluster http --documents "$work/documents"
  open_browser || return 0
  local own door
  browser open "http://app.test:${doors[1]#*:}/doc/sales" || true
  own=$(number_of "$(who_answers)")
  door=$(other "$own" "$own" | cut -c 1)
  browser open "http://app.test:${doors[door]#*:}/doc/sales" || true
  check "the page through the door of n$door, of the session on n$own: $(page "$seat")" [ "$(who_answers)" = "n$own" ]
  kept='document.querySelector("#state").textContent.includes("kept in this engine") && document.querySelector("#rows").textContent'
  check "its WebSocket works: selections are kept in the engine's memory" sees 10 "$kept"
  browser ask 's = document.querySelector("select[data-column=region]"), s.value = "region:south", s.dispatchEvent(new Event("change", {bubbles: true}))' || true
  sees 10 'document.querySelector("#rows").textContent == "2" && document.querySelector("td[data-sum=amount]").textContent' || true
  check "a selection by the WebSocket: the page says 2 rows and their sum, $answer" [ "$answer" = 5 ]
  browser open "http://app.test:${doors[own]#*:}/doc/sales" || true
  check "opened again at the door of n$own: the selection is still there" sees 10 'document.querySelector("#rows").textContent == "2"'
  note "the page: $(page "$seat")"

  browser open about:blank || true
  kill_agent "$own"
  browser open "http://app.test:${doors[door]#*:}/doc/sales" || true
  check "n$own killed with its engine, and the page asked for again at n$door: it says 'moved here from: n$own'" sees 10 "$seat.includes('moved here from: n$own')"
  check "its WebSocket works on the new engine, where nothing is selected" sees 10 "$kept && $(text_of '#rows') == '3'"
  note "the page: $(page "$seat")"
}

# open_session PATH opens the page through a door that does not own the session. It sets own, door and bystander.
open_session() {
  browser listen || true
  address=app.test:${answer#*:}
  browser lead "${doors[1]}" || true
  browser open "http://$address$1" || true
  own=$(number_of "$(who_answers)")
  door=1
  if [ "$own" = 1 ]; then # the session stays where it is, its user goes to another door
    door=2
    browser lead "${doors[2]}" || true
    browser open about:blank || true
    browser open "http://$address$1" || true
  fi
  bystander=$(other "$own" "$door")
  check "the session is on n${own:-?}; the browser comes through n$door, which does not own it" [ "$(who_answers)" = "n$own" ]
  note "n$bystander is a bystander; the browser knows one address, a balancer's, which passes TCP on to n$door"
}

# back N restarts a killed agent and waits until the cluster is healthy.
back() {
  start_agent "$1"
  wait_healthy
}

engine_shiny() {
  exec Rscript --vanilla -e "shiny::runApp('scripts/e2e/clients/shiny', host = '127.0.0.1', port = $2, launch.browser = FALSE)"
}

shiny_says='["#process", "#own", "#all"].map(s => document.querySelector(s)?.textContent).join(" ")'
shiny_lives='Shiny?.shinyapp?.isConnected() && document.querySelector("#all").textContent != ""'
shiny_add='document.querySelector("#add").click()'

part_shiny() {
  need chromium:chromium curl:curl r-cran-shiny:/usr/lib/R/site-library/shiny r-base-core:Rscript || return 0
  note "$(Rscript --vanilla -e 'cat(R.version.string, "with Shiny", format(packageVersion("shiny")))')"
  engine=shiny
  start_cluster http
  open_browser || return 0
  local own door bystander address before process began
  open_session /
  check "Shiny's page is connected by its WebSocket" sees 20 "$shiny_lives"
  browser ask "$shiny_add" || true
  check "a click is counted" sees 10 "$(text_of '#own') == '1' && $(text_of '#all') == '1'"
  before=$(page "$shiny_says")
  note "process, session, process's total: $before"
  process=${before%% *}

  kill_agent "$bystander"
  browser ask "$shiny_add" || true
  check "bystander n$bystander killed: the next click is counted in the same session" sees 10 "$(text_of '#own') == '2'"
  check "five seconds later it is still connected" still 5 'Shiny.shinyapp.isConnected()'
  back "$bystander"

  began=$(millis)
  kill_agent "$door"
  check "door n$door killed: Shiny's page says that it is disconnected" sees 20 'document.querySelector("#shiny-disconnected-overlay") && "grey"'
  note "after $(($(millis) - began)) ms; the page does not try again by itself"
  began=$(millis)
  browser lead "${doors[bystander]}" || true
  browser open "http://$address/" || true
  check "reloaded through n$bystander: a page, connected" sees 20 "$shiny_lives"
  note "after $(($(millis) - began)) ms; process, session, process's total: $(page "$shiny_says"); it was $process 2 2"
  check "the same R process with its total; a new Shiny session" [ "$(page "$shiny_says")" = "$process 0 2" ]
  back "$door"

  began=$(millis)
  kill_agent "$own"
  kill_engine "$own"
  check "owner n$own and its Shiny killed: the page says that it is disconnected" sees 20 'document.querySelector("#shiny-disconnected-overlay") && "grey"'
  note "after $(($(millis) - began)) ms"
  began=$(millis)
  browser open "http://$address/" || true
  check "reloaded at the same address: a page, connected" sees 20 "$shiny_lives"
  note "after $(($(millis) - began)) ms, now on $(who_answers); process, session, process's total: $(page "$shiny_says")"
  check "another R process, with fresh counters" new_shiny "$process"
}

new_shiny() {
  local now
  now=$(page "$shiny_says")
  [ "${now%% *}" != "$1" ] && [ "${now#* }" = "0 0" ]
}

# still SECONDS JS checks once a second that the expression stays true.
still() {
  local n
  for ((n = 0; n <= $1; n++)); do
    [ "$(page "$2")" = true ] || return 1
    sleep 1
  done
}

token=0123456789abcdef

engine_jupyter() {
  mkdir "$cluster/work$1"
  cp scripts/e2e/clients/work.ipynb "$cluster/work$1/"
  [ -s "$cluster/cookie_secret" ] || (umask 077 && printf 'one secret for the three of them' | base64 >"$cluster/cookie_secret")
  export HOME=$cluster/home$1 JUPYTER_RUNTIME_DIR=$cluster/runtime$1
  mkdir "$HOME"
  exec jupyter-notebook --allow-root --no-browser --ip=127.0.0.1 --port="$2" --NotebookApp.port_retries=0 \
    --NotebookApp.allow_remote_access=True --NotebookApp.token="$token" \
    --NotebookApp.cookie_secret_file="$cluster/cookie_secret" --notebook-dir="$cluster/work$1"
}

jupyter_lives='Jupyter?.notebook?.kernel?.is_connected() && "connected"'

# python CODE: prints what the kernel prints; CODE has no quotes of any kind.
python() {
  page "Promise.race([new Promise(r => Jupyter.notebook.kernel.execute(\"$1\", {iopub: {output: m => r((m.content.text || m.content.evalue || \"\").trim())}})), new Promise(r => setTimeout(r, 10000, \"nothing within 10 s\"))])"
}

part_jupyter() {
  need chromium:chromium curl:curl jupyter-notebook:jupyter-notebook python3-ipykernel:/usr/lib/python3/dist-packages/ipykernel || return 0
  note "Jupyter Notebook $(jupyter-notebook --version 2>/dev/null)"
  engine=jupyter
  start_cluster http
  open_browser || return 0
  local own door bystander address began kernel path=/notebooks/work.ipynb
  open_session "$path?token=$token"
  check "the notebook's page is connected to its kernel by WebSocket" sees 60 "$jupyter_lives"
  kernel=$(python 'import os; x = 41; print(os.getpid(), x)')
  check "x = 41 in the kernel's memory; its process and x: $kernel" [ "${kernel#* }" = 41 ]

  kill_agent "$bystander"
  check "bystander n$bystander killed: the kernel answers as before" [ "$(python 'import os; print(os.getpid(), x)')" = "$kernel" ]
  check "five seconds later it is still connected" still 5 'Jupyter.notebook.kernel.is_connected()'
  back "$bystander"

  began=$(millis)
  kill_agent "$door"
  check "door n$door killed: the page loses its connection" sees 20 '!Jupyter.notebook.kernel.is_connected()'
  note "after $(($(millis) - began)) ms"
  browser lead "${doors[bystander]}" || true
  check "the balancer leads to n$bystander: the page connects again by itself" sees 60 "$jupyter_lives"
  note "$(($(millis) - began)) ms after the kill"
  check "the same kernel with x = 41" [ "$(python 'import os; print(os.getpid(), x)')" = "$kernel" ]
  back "$door"

  began=$(millis)
  kill_agent "$own"
  kill_engine "$own"
  check "owner n$own and its Jupyter killed: the page loses its connection" sees 20 '!Jupyter.notebook.kernel.is_connected()'
  note "after $(($(millis) - began)) ms"
  if sees 15 "$jupyter_lives"; then note "it connects again by itself"; else note "within 15 s it does not connect again: the kernel is gone"; fi
  note "the page shows: $(page 'document.querySelector(".modal-dialog")?.innerText || document.querySelector("#notification_kernel")?.innerText')"
  browser open "http://$address$path" || true
  check "reloaded, without a login: a page with a kernel" sees 60 "$jupyter_lives"
  note "now on $(who_answers)"
  check "a new kernel, which does not know x: $(python "print(globals().get('x'))")" [ "$(python "print(globals().get('x'))")" = None ]
}
