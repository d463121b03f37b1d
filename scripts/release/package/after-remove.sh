#!/bin/sh
# dpkg --purge also removes the configuration. The data directory is kept, because it may hold the only backups.
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
if [ "$1" = purge ]; then
  rm -f /etc/usher/usher.yaml /etc/usher/edge.secret /etc/usher/edge.env
  # Bookmarks and the files that apps wrote exist nowhere else.
  if [ -d /var/lib/usher-apps ]; then
    find /var/lib/usher-apps -mindepth 1 -maxdepth 1 ! -name app-bookmarks ! -name app-homes ! -name app-written -exec rm -rf {} +
    find /var/lib/usher-apps -depth -type d -empty -delete
  fi
  if [ -d /var/lib/usher-apps ]; then echo "the files that apps wrote were kept in /var/lib/usher-apps" >&2; fi
  rmdir /etc/usher 2>/dev/null || true
  rmdir /srv/usher/app-data 2>/dev/null || true
  rmdir /srv/usher 2>/dev/null || true
  if [ -d /srv/usher ]; then echo "library files were kept in /srv/usher" >&2; fi
  if [ -d /var/lib/usher ]; then echo "the node's data was kept in /var/lib/usher" >&2; fi
fi
exit 0
