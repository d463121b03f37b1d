// Package portal renders the pages on which users find their documents.
//
//	catalog, tasks, libraries, engines ──► List ───────────┐
//	                                                       ▼
//	browser ──► door: the user's identity ──► Visit ──► Portal.Answer ──► page, image or redirect
//	            and permissions
//
// The portal makes no access decisions; the caller supplies them as Visit.May. A denied document is invisible: it contributes no
// title, count or image, and requests for it get the same response as requests for a document that does not exist.
//
// Everything works without JavaScript. The script only reports the browser's time zone.
package portal
