#!/usr/bin/env bash
# Tests that Active Directory users can sign in. See --help.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
cd "$(dirname "$0")/../../.."

help() {
  cat <<'TEXT'
samba/run.sh: sign users in with a domain controller

Usage:
  samba/run.sh            as root on Debian

Installs Samba into a temporary overlay of this machine's file system, creates a domain in a separate network namespace,
and runs TestSambaDomainControllerSignsUsersIn in agent/auth/ldap against it. Takes a minute on two idle cores. Set USHER_DEBS to a directory to
cache the downloaded packages.

Exit codes: 0 passed, 1 failed, 2 usage error.
TEXT
}

# outside downloads the packages, builds the test, and enters new namespaces.
outside() {
  [ "$(id -u)" -eq 0 ] || die "needs root"
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  local debs=${USHER_DEBS:-$work/debs}
  mkdir -p "$debs/partial"
  apt-get install -qq -y --no-install-recommends --download-only -o "Dir::Cache::archives=$debs" \
    samba-ad-dc samba samba-ad-provision winbind >/dev/null
  CGO_ENABLED=0 go test -c -o "$work/ldap.test" ./agent/auth/ldap
  unshare --net --mount --pid --fork --kill-child "$self" --inside "$work" "$debs"
}

# inside puts Samba into a root whose changes are kept in memory.
inside() {
  local work=$1 debs=$2
  ip link set lo up
  mount --make-rprivate /
  mkdir "$work/new" "$work/root"
  mount -t tmpfs none "$work/new"
  mkdir "$work/new/up" "$work/new/work"
  mount -t overlay overlay -o "lowerdir=/,upperdir=$work/new/up,workdir=$work/new/work" "$work/root"
  mount -t proc proc "$work/root/proc"
  mount --bind /dev "$work/root/dev"
  mkdir -p "$work/root/samba"
  cp "$debs"/*.deb "$work/ldap.test" "$work/root/samba"
  cp --parents scripts/e2e/samba/run.sh scripts/kit/lib.sh "$work/root/samba" # the checkout may be on another file system
  chroot "$work/root" /bin/bash /samba/scripts/e2e/samba/run.sh --controller
}

# controller creates the domain corp.example and runs the test against it.
controller() {
  cd /samba
  printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d # keeps the packages from starting services
  chmod +x /usr/sbin/policy-rc.d
  DEBIAN_FRONTEND=noninteractive dpkg -i ./*.deb >dpkg.log 2>&1 || die "$(tail -n 5 dpkg.log)"
  rm -f /etc/samba/smb.conf
  samba-tool domain provision --realm=CORP.EXAMPLE --domain=ACME --server-role=dc --dns-backend=NONE --adminpass='Passw0rd!x' \
    --option='interfaces=lo' --option='bind interfaces only=yes' --option='server services=ldap,cldap,winbindd,rpc,kdc' >provision.log 2>&1 ||
    die "$(tail -n 5 provision.log)"
  # Go refuses the serial number of the certificate that Samba would make.
  local tls=/var/lib/samba/private/tls
  mkdir -p "$tls"
  openssl req -x509 -newkey rsa:2048 -nodes -days 2 -keyout "$tls/key.pem" -out "$tls/cert.pem" -subj /CN=dc1.corp.example \
    -addext subjectAltName=DNS:dc1.corp.example,IP:127.0.0.1 2>/dev/null
  cp "$tls/cert.pem" "$tls/ca.pem"
  chmod 600 "$tls/key.pem"

  samba-tool domain passwordsettings set --account-lockout-threshold=10 --account-lockout-duration=30 --reset-account-lockout-after=30 >/dev/null
  local name
  for name in usher ada ben hidden off gone 'eve (x)'; do
    samba-tool user create "$name" 'Passw0rd!y' >/dev/null
  done
  samba-tool user create new 'Passw0rd!y' --must-change-at-next-login >/dev/null
  samba-tool user disable off
  samba-tool user setexpiry gone --days=-1 >/dev/null
  for name in finance analysts; do samba-tool group add "$name" >/dev/null; done
  samba-tool group addmembers finance ada,hidden >/dev/null
  samba-tool group addmembers analysts finance >/dev/null
  samba-tool group add news --group-type=Distribution >/dev/null
  samba-tool group addmembers news ada >/dev/null

  # Withhold userAccountControl of one account, as a hardened domain does for all.
  samba-tool dsacl set --objectdn=CN=hidden,CN=Users,DC=corp,DC=example --sddl='(OD;;RP;bf967a68-0de6-11d0-a285-00aa003049e2;;AU)' >/dev/null

  # Create a service account whose Kerberos tickets are encrypted with AES.
  samba-tool user create web 'Passw0rd!y' >/dev/null
  samba-tool spn add HTTP/bi.corp.example web
  /usr/bin/python3 - <<'PYTHON'
from samba.auth import system_session
from samba.param import LoadParm
from samba.samdb import SamDB

lp = LoadParm()
lp.load_default()
sam = SamDB(session_info=system_session(), lp=lp)
sam.modify_ldif("dn: CN=web,CN=Users,DC=corp,DC=example\nchangetype: modify\nreplace: msDS-SupportedEncryptionTypes\nmsDS-SupportedEncryptionTypes: 24\n")
PYTHON
  samba-tool domain exportkeytab /samba/keytab --principal=HTTP/bi.corp.example >/dev/null
  printf '[libdefaults]\ndefault_realm = CORP.EXAMPLE\ndns_canonicalize_hostname = false\n[realms]\nCORP.EXAMPLE = {\n kdc = 127.0.0.1\n}\n[domain_realm]\n.corp.example = CORP.EXAMPLE\n' >/etc/krb5.conf

  samba --interactive --debuglevel=0 >samba.log 2>&1 &
  until (: >/dev/tcp/127.0.0.1/636) 2>/dev/null; do
    kill -0 $! 2>/dev/null || die "$(tail -n 5 samba.log)"
    sleep 0.2
  done
  kinit ada@CORP.EXAMPLE <<<'Passw0rd!y' >/dev/null
  USHER_TESTS=e2e USHER_TEST_CONTROLLER=$tls/cert.pem USHER_TEST_KEYTAB=/samba/keytab ./ldap.test -test.run TestSambaDomainControllerSignsUsersIn -test.v
}

case ${1:-} in
  '') outside ;;
  --inside) inside "$2" "$3" ;;
  --controller) controller ;;
  -h | --help) help ;;
  *) usage_error "unknown argument $1" ;;
esac
