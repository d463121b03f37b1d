# shellcheck shell=bash
# The part restore of run.sh, which sources this file.
# shellcheck disable=SC2154 # run.sh sets work, outer and recovery_key.

visit() { curl -fsS -m 30 --cacert "$work/root.crt" --resolve "apps.corp.internal:443:10.0.0.$1" "https://apps.corp.internal/counter/?$2"; }

# fill_cluster adds a library that only n3 has, a writable one, a license, and an app that records each visit and shows all of them.
fill_cluster() {
  mkdir "$work/n1/root/counter"
  echo 'data: true' >"$work/n1/root/counter/usher-app.yaml"
  cat >"$work/n1/root/counter/app.R" <<'R'
shiny::shinyApp(function(request) {
  cat(request$QUERY_STRING, "\n", file = "visits.txt", append = TRUE)
  shiny::pre(paste(readLines("visits.txt"), collapse = "\n"))
}, function(input, output) {})
R
  printf '%s\n' 'NUMBER_OF_CLUSTER_NODES;4' 'NAMED_CALS;5000' >"$work/n1/root/site.lef"
  echo 12345 >"$work/n1/root/control.txt"

  follow qlik/licensing 'Apply a license' '/license.aliases/d'
  run_command 'sudo usher node set n3 --tags vault'
  run_command 'sudo usher library add documents --tag vault --copies 1'
  run_command 'sudo usher library add shared --mode folder'
  run_command 'sudo usher app deploy ./counter'
  run_command 'sudo usher grant add --app counter --to anyone'
  guest 1 usher cluster ca --doors >"$work/root.crt"
  expect "the app responds" soon visit 1 first
}

# keep_writing changes everything in turn, and prints the number of each round that was acknowledged.
keep_writing() {
  local i
  for ((i = 1; ; i++)); do
    if guest 2 sh -ec "echo $i | usher file put - documents/$i; echo $i >/srv/usher/shared/$i; usher license assign user$i" &&
      visit 2 "visit$i"; then
      echo "$i" >>"$work/acknowledged"
    fi >/dev/null
    sleep 0.3
  done
}

destroy_machines() {
  local n
  for n in 1 2 3; do
    ip link delete "v$n"
    kill -KILL "${outer[$n]}"
    wait "${outer[$n]}" 2>/dev/null || true
    expect "n$n is gone" soon rm -rf --one-file-system "$work/n$n"
  done
}

# bring_backup MACHINE starts an empty machine that has the package, the backup and the key.
bring_backup() {
  start_machine "$1"
  on=$1 run_command 'sudo apt install ./usher_*.deb'
  cp -a "$work/saved" "$work/n$1/backup"
  echo "$recovery_key" >"$work/n$1/root/recovery.key"
}

has_everything() {
  local i
  guest 1 usher license seats >"$work/seats"
  visit 1 last >"$work/visits"
  while read -r i; do
    echo "round $i"
    grep -qx "$i" "$work/n3/srv/usher/documents/$i" && grep -qx "$i" "$work/n1/srv/usher/shared/$i" &&
      grep -qw "user$i" "$work/seats" && grep -qw "visit$i" "$work/visits" || return 1
  done <"$work/promised"
}

restore() {
  local writer line n
  follow start/intranet 'On the nodes'
  fill_cluster
  keep_writing &
  writer=$!
  started+=("$writer")
  expect "five rounds are acknowledged" soon grep -qx 5 "$work/acknowledged"

  follow operate/backup 'Back up now'
  cp "$work/acknowledged" "$work/promised"
  follow operate/backup 'Back up now'
  expect "the writes have gone on" fails cmp "$work/acknowledged" "$work/promised"
  kill "$writer"
  cp -a "$work/n1/backup" "$work/saved"

  step 'all machines are destroyed'
  destroy_machines
  bring_backup 1
  follow operate/backup Restore 's/^sudo usher restore.*/&; test $? = 6/'
  expect "a library awaits its node" shows '... library documents: it awaits a node with an engine and the tag vault'
  line=$(grep -o 'sudo usher join[[:print:]]*' "$work/screen")
  for n in 2 3; do
    start_machine "$n"
    on=$n run_command 'sudo apt install ./usher_*.deb'
    on=$n run_command "$line"
  done
  follow operate/backup Restore
  run_command 'sudo usher status' 'voters 3 of 3 reachable'
  expect "all $(wc -l <"$work/promised") rounds from before the backup are there" soon has_everything

  bring_backup 4
  on=4 follow operate/backup 'Test a backup' 's/^sudo usher restore.*/&; test $? = 6/'
  on=4 run_command 'sudo usher node set n4 --tags vault'
  on=4 follow operate/backup 'Test a backup'
  expect "the drill is on hold" warns 4 '.code == "cluster_held"'
  expect "the drill has the app's data" guest 4 grep -rqw visit1 /srv/usher/app-data
  expect "the drill runs no apps" fails guest 4 systemctl is-active usher-apps
  on=4 run_command 'sudo usher service start --apps'
}
