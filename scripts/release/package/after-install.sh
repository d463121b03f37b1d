#!/bin/sh
# Runs after the package's files are in place. dpkg passes "configure"; rpm passes 1 (install) or 2 (upgrade).
case $1 in
  configure | 1 | 2) exec /usr/share/usher/install.sh --packaged ;;
esac
