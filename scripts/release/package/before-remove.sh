#!/bin/sh
# Stops the agent before its files are removed. An upgrade (dpkg passes "upgrade", rpm passes 1) leaves it running.
case $1 in
  remove | 0) exec /usr/share/usher/install.sh --packaged --uninstall ;;
esac
