'use strict';
// This script only sets the cookie that tells the server the browser's time zone.
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
const stored = () => document.cookie.includes('usher_zone=' + zone);
if (zone && zone !== document.documentElement.dataset.zone && !stored()) {
  const path = new URL('.', document.currentScript.src).pathname;
  document.cookie = `usher_zone=${zone}; path=${path}; samesite=lax; max-age=31536000`;
  if (stored()) location.reload();
}
