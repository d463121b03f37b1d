// Package portal makes the page on which users find their documents.
//
//	catalogue, tasks, libraries, engines ──► List
//	                                          │
//	browser ──► door: who asks, and what ──► Visit ──► Portal.Answer ──► page, picture, or where to go on
//	            they may open
//
// It decides nothing about access. Whoever asks brings Visit.May, and what that refuses leaves no trace: no title, no count, no
// picture, and the same answer as for a document that does not exist.
//
// All of it works without script, which only tells the browser's time zone.
package portal
