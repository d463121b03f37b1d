#!/usr/bin/env bash
# Runs the playbook in docs/examples/ansible over SSH, against Debian machines with systemd in a network of their own: on empty machines,
# a second time, with a changed cluster file, with a new machine, with a reinstalled first one, after the guides for HTTPS and sign-in,
# with an unmounted disk, and with a node without engines. It needs root, ansible-core, debootstrap, jq and a cgroup2 mount.
#
#   ./scripts/e2e/ansible/run.sh            with a package built from the last commit
#   ./scripts/e2e/ansible/run.sh PACKAGE    with this one
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
# shellcheck source=scripts/kit/debian.sh
. "$(dirname "$0")/../../kit/debian.sh"
# shellcheck source=scripts/kit/machines.sh
. "$(dirname "$0")/../../kit/machines.sh"
cd "$(dirname "$0")/../../.."

show_logs() {
  grep -E '^(fatal|ERROR)|^ +"(msg|stderr)": "[^"]| : ok=' "$work/run" | tail -n 8 | cut -c 1-400
  guest 2 usher warning list
}

# play FLAG... runs the playbook. It is verbose, so that its output shows all that Ansible could reveal.
play() {
  local code=0
  env -C "$work/project" HOME="$work/home" LC_ALL=C.UTF-8 ansible-playbook -i inventory.yaml playbook.yaml -vvv --diff "$@" \
    </dev/null >"$work/run" 2>&1 || code=$?
  cat "$work/run" >>"$work/output"
  return "$code"
}

# refuses TEXT FLAG... succeeds if the playbook fails with that text in its message.
refuses() { fails play "${@:2}" && grep "\"msg\": .*$1" "$work/run"; }

# shows TASK TEXT succeeds if that task of the last run has printed the text.
shows() { awk -v task="TASK [$1]" '/^TASK / { inside = index($0, task) == 1 } inside' "$work/run" | grep -- "$2"; }

# changed prints the machines on which the last run has reported a change.
changed() { awk '$2 == ":" && $4 ~ /^changed=[1-9]/ { print $1 }' "$work/run" | xargs; }

ask() { guest "$1" usher "${@:3}" --output json | jq -r "$2"; }
is_node() { test -e "$work/n$1/var/lib/usher/node.crt"; }
has_status() { [ "$(ask "$1" ".items[] | select(.name == \"n$2\") | .status" node list)" = "$3" ]; }
is_lost() { has_status "$1" "$2" failed || has_status "$1" "$2" left; }
has_nodes() { [ "$(ask "$1" '"\(.cluster.id) \(.counts.nodes_alive) of \(.counts.nodes)"' status)" = "$cluster $2 of $2" ]; }
has_engine() { [ "$(ask "$1" '.items[] | select(.self) | .engines[].health' node list)" = healthy ]; }
serves() { curl -sSL -m 20 --resolve "$2:8080:10.0.0.$1" "http://$2:8080/hello/" | grep 'Hello from the app'; }
listens() { guest "$1" systemctl is-active ssh; }

# processes N... prints the IDs of the services' current runs, which change with each restart.
processes() {
  local n
  for n; do guest "$n" systemctl show --value --property InvocationID usher usher-apps; done
}

# fingerprint prints what a run without changes must leave as it is.
fingerprint() {
  processes "${!init[@]}"
  cksum "$work"/n?/etc/{usher/usher,usher-apps}.yaml "$secrets"
  ask 1 '.items[].id' join-token list
  ask 1 '.items[].id' token list
  guest 1 usher cluster export
}

# one_cluster HOST checks that all machines are in the first cluster, and that each one runs the app and serves it at its door.
one_cluster() {
  local n
  for n in "${!init[@]}"; do
    expect "n$n is in the first cluster, with ${#init[@]} live nodes" soon has_nodes "$n" "${#init[@]}"
    expect "its door serves the app" soon serves "$n" "$1"
    expect "its engine has the app" soon guest "$n" test -e /srv/usher/apps/hello/index.html
    expect "and is healthy" soon has_engine "$n"
  done
}

changes_nothing() {
  fingerprint >"$work/before"
  expect "the playbook runs again" play
  expect "it reports no change" test -z "$(changed)"
  fingerprint >"$work/after"
  expect "it restarts nothing, and creates no token" diff "$work/before" "$work/after"
}

empty_machines() {
  local n
  create_machines
  for n in 1 2 3; do expect "n$n accepts SSH" soon listens "$n"; done

  cp "$work/project/usher.deb" "$work/n2/root"
  expect "an earlier installation leaves an app on n2" guest 2 sh -ec 'dpkg --install /root/usher.deb
    mkdir -p /srv/usher/apps/payroll; echo salaries >/srv/usher/apps/payroll/index.html; dpkg --purge usher'

  ANSIBLE_PIPELINING=false expect "the playbook succeeds" play # Ansible's default; the other runs are faster
  expect "it reports changes on each machine" test "$(changed)" = 'n1 n2 n3'
  expect "the secrets are in a private file" test "$(stat -c %a "$secrets")" = 600
  expect "and on no machine" fails grep -rlF "$(jq -r .recovery_key "$secrets")" "$work"/n?/{root,home,tmp,etc,var/log}
  expect "the earlier app is set aside" guest 2 sh -c 'test -d /srv/usher/apps.before-*/payroll -a ! -e /srv/usher/apps/payroll'

  cluster=$(ask 1 .cluster.id status)
  expect "an app is deployed" guest 1 usher app deploy /root/hello --yes
  one_cluster apps.example
}

second_run() {
  # If cluster.yaml differed from the preset, the run would undo this.
  expect "the preset is applied" guest 1 usher application set apps --preset apps
  changes_nothing
}

changed_file() {
  cp "$work/project/cluster.yaml" "$work/cluster.yaml"
  echo 'applicatons: {}' >>"$work/project/cluster.yaml"
  expect "a mistake in the cluster file is reported" fails play
  expect "with its line" grep "line $(wc -l <"$work/project/cluster.yaml"): .*applicatons" "$work/run"

  cp "$work/cluster.yaml" "$work/project/cluster.yaml"
  expect "the apps get a limit that the file lacks" guest 1 usher application set apps --setting door.allow_networks=10.0.0.0/24 --yes
  expect "the playbook does not lift it" fails play
  expect "and says why" grep 'these changes widen access' "$work/run"

  sed -i 's/apps\.example/apps.example, new.example/' "$work/project/cluster.yaml"
  expect "--check succeeds" play --check
  expect "and reports the change" test "$(changed)" = n1
  expect "with its difference" shows 'Show the difference' new.example
  expect "without making it" fails says new.example 1 usher cluster export
  expect "the playbook applies it with --widen" play -e cluster_apply_flags=--widen
  expect "and prints the difference" shows 'Show the difference' 'hosts: .* -> .*new.example'
  expect "the app has the new host" soon serves 3 new.example
}

new_machine() {
  local id
  # The machines share this computer's clock, so revoking the tokens stands in for their expiry.
  for id in $(ask 1 '.items[] | select(.state == "valid") | .id' join-token list); do guest 1 usher join-token revoke "$id"; done
  processes 1 2 3 >"$work/running"
  create_machine 4
  nsenter --target "${init[4]}" --net ip address add 192.168.0.4/24 dev eth0 # usher cannot choose between two addresses
  expect "n4 accepts SSH" soon listens 4

  sed 's/10\.0\.0\.3/10.0.0.4/' "$work/project/inventory.yaml" >"$work/project/mistake.yaml"
  expect "n4 cannot take the name of a running node" refuses 'n3.* is taken' -i mistake.yaml -e usher_advertise=10.0.0.0/24
  expect "which stays in the cluster" has_status 1 3 alive

  sed -i 's/^    n3: .*/&\n    n4: {ansible_host: 10.0.0.4}/; s/# usher_advertise/usher_advertise/' "$work/project/inventory.yaml"
  expect "the playbook adds n4" play
  expect "it changes no other machine" test "$(changed)" = n4
  expect "and restarts nothing there" diff "$work/running" <(processes 1 2 3)
  one_cluster new.example
}

reinstalled_first_machine() {
  local n
  guest 1 journalctl --no-pager >>"$work/output" # for the search for secrets
  power_off 1
  rm -rf --one-file-system "$work/n1"
  create_machine 1
  expect "n1 accepts SSH" soon listens 1
  expect "the cluster has lost n1" soon has_status 2 1 failed

  mv "$work/project/inventory.yaml" "$work/inventory.yaml"
  sed '/^    n[234]:/d' "$work/inventory.yaml" >"$work/project/inventory.yaml"
  expect "an inventory without the other nodes creates no cluster" refuses 'has the secrets of a cluster'
  mv "$work/inventory.yaml" "$work/project/inventory.yaml"

  mv "$secrets" "$work/safe" # as on a colleague's computer
  expect "nor does --limit" refuses 'may be on n[234], n[234], n[234]' --limit n1
  for n in 2 3 4; do guest "$n" systemctl stop ssh; done
  expect "nor a run that reaches no other machine" refuses 'may be on n[234], n[234], n[234]'
  expect "n1 is no node" fails is_node 1

  for n in 2 3 4; do guest "$n" sh -c 'systemctl start ssh && systemctl stop usher'; done
  expect "n1 rejoins, although all agents were stopped" play -e replace_nodes=n9,n1
  expect "there are no new secrets" test ! -e "$secrets"
  mv "$work/safe" "$secrets"
  one_cluster new.example
  changes_nothing
}

# asks_for_password N succeeds if that door serves the app over HTTPS, behind the sign-in form.
asks_for_password() {
  curl -sSL -m 20 --cacert "$work/root.crt" --cookie '' -H 'Accept: text/html' --resolve "apps.example:443:10.0.0.$1" \
    https://apps.example/hello/ | grep 'type="password"'
}

after_the_guides() {
  expect "HTTPS is turned on" guest 1 usher application set apps --https --private-ca apps.example --host apps.example --yes
  guest 1 usher cluster ca --doors >"$work/root.crt"
  expect "a user is added" guest 1 usher user add ada --group staff --password-file - <<<'correct horse battery staple'
  expect "sign-in is turned on" guest 1 usher provider use local
  expect "the apps are granted" guest 1 usher grant add --application apps --to group:staff --yes
  expect "the door asks for a password" soon asks_for_password 2

  fingerprint >"$work/before"
  expect "the playbook does not end HTTPS" fails play
  expect "and says what to add" grep 'add door.https: true to its settings' "$work/run"
  expect "it changes nothing" diff "$work/before" <(fingerprint)

  sed -i 's/# door.https: true/door.https: true/; s/, new\.example//' "$work/project/cluster.yaml"
  changes_nothing
  expect "the door still asks for a password" asks_for_password 3
}

unmounted_disk() {
  local id
  id=$(ask 1 '.items[] | select(.name == "n3") | .id' node list)
  expect "n3 loses its disk" guest 3 sh -ec 'systemctl stop usher-apps usher
    mv /var/lib/usher /disk; install -d -o usher -g usher -m 0700 /var/lib/usher'
  expect "the cluster misses n3" soon is_lost 1 3

  ask 1 '.items[].id' join-token list >"$work/tokens"
  guest 2 systemctl stop usher-apps
  expect "the playbook does not replace n3" refuses 'mount it.*replace_nodes=n3'
  expect "but does its work on the other machines" test "$(changed)" = n2
  expect "nor if another node is named" refuses 'mount it.*replace_nodes=n3' -e replace_nodes=n33
  expect "nor if a list names another node" refuses 'mount it.*replace_nodes=n3' -e '{"replace_nodes": ["n33"]}'
  expect "it creates no token" diff "$work/tokens" <(ask 1 '.items[].id' join-token list)

  guest 3 mount --bind /disk /var/lib/usher
  expect "with the disk, the playbook starts n3" play
  expect "which is back" soon has_status 1 3 alive
  expect "as the same node" test "$(ask 1 '.items[] | select(.name == "n3") | .id' node list)" = "$id"
}

node_without_engines() {
  expect "n4 gives up its engines" guest 4 sh -ec 'systemctl disable --now usher-apps
    sed -i "/^engines:/,/^[a-z]/ { /^ /d; s/^engines:.*/engines: [none]/ }" /etc/usher/usher.yaml; systemctl restart usher'
  sed -i 's/10\.0\.0\.4}/10.0.0.4, run_apps: false}/' "$work/project/inventory.yaml"
  expect "n4 is back" soon has_status 1 4 alive
  changes_nothing
}

no_secret_in_the_output() {
  local n
  for n in "${!init[@]}"; do guest "$n" journalctl --no-pager >>"$work/output"; done
  jq -r '.admin_token, .join_token, .recovery_key | strings' "$secrets" >"$work/secrets"
  expect "the file has three secrets" test "$(wc -l <"$work/secrets")" = 3
  base64 --wrap 0 "$secrets" | cut -c 1-60 >>"$work/secrets" # as Ansible transfers a file
  expect "neither Ansible nor a journal shows one" fails grep -Ff "$work/secrets" "$work/output"
  expect "or any other join token" fails grep -E 'ushj_[a-z0-9]+_' "$work/output"
}

inside() {
  local case secrets=$work/home/usher-init.json
  trap 'power_off_all 2>/dev/null' EXIT
  touch "$work/run"
  for case in empty_machines second_run changed_file new_machine reinstalled_first_machine after_the_guides unmounted_disk \
    node_without_engines no_secret_in_the_output; do
    step "${case//_/ }"
    "$case"
  done
}

# prepare makes the machines' disk, with a user who has sudo, and a copy of the example that signs in as that user.
prepare() {
  local root=$work/image
  copy_debian ansible systemd,systemd-sysv,dbus,openssh-server,sudo,python3,python3-apt "$root"
  truncate --size 0 "$root"/etc/{machine-id,resolv.conf}
  echo '127.0.0.1 localhost n1 n2 n3 n4' >"$root/etc/hosts"
  chroot "$root" useradd --create-home ops
  echo 'ops ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/ops"
  ssh-keygen -q -t ed25519 -N '' -f "$work/key"
  install -D -m 0644 "$work/key.pub" "$root/home/ops/.ssh/authorized_keys"
  mkdir "$root/root/hello" "$work/home"
  echo 'Hello from the app' >"$root/root/hello/index.html"

  cp -r docs/examples/ansible "$work/project"
  cp "$work"/usher_*.deb "$work/project/usher.deb"
  echo "* $(cat "$root/etc/ssh/ssh_host_ed25519_key.pub")" >"$work/known_hosts"
  # Without ControlPersist, no SSH process outlives a run.
  cat >"$work/project/ansible.cfg" <<INI
[defaults]
remote_user = ops
private_key_file = $work/key
[ssh_connection]
ssh_args = -F none -o UserKnownHostsFile=$work/known_hosts -o KexAlgorithms=curve25519-sha256
pipelining = true
INI
}

main() {
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  if [ $# -eq 0 ]; then
    scripts/release.sh --target "linux/$(dpkg --print-architecture)" --out "$work" >/dev/null
  else
    cp "$1" "$work/usher_0_all.deb"
  fi
  prepare
  unshare --net --mount "$self" --inside "$work"
}

case ${1:-} in
  -h | --help) help ;;
  --boot) hostname "n$3" && boot_systemd "$2/n$3" --unit=multi-user.target ;;
  --inside) work=$2 && inside ;;
  *) main "$@" ;;
esac
