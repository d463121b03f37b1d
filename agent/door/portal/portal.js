'use strict';
// Times are in the browser's zone, which the server learns by a cookie. Nothing else needs this.
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
const told = () => document.cookie.includes('usher_zone=' + zone);
if (zone && zone !== document.documentElement.dataset.zone && !told()) {
  const path = new URL('.', document.currentScript.src).pathname;
  document.cookie = `usher_zone=${zone}; path=${path}; samesite=lax; max-age=31536000`;
  if (told()) location.reload();
}
