// Package builtin is a small engine that ships with usher: it opens CSV files as
// documents and keeps each user's selections in memory, as a BI engine does. It
// demonstrates what the cluster does, and tests run against it.
//
//	GET  /                              the documents
//	GET  /doc/{key}                     a document as a page
//	GET  /doc/{key}/api/query           rows and sums as JSON
//	GET  /doc/{key}/ws                  selections over a WebSocket
//	GET  /healthz, /counters            for agents and for tests
//	GET  /.well-known/usher/load        the engine API of docs/engine.md
//	POST /.well-known/usher/reload, changed
//
// A document is an immutable [Table]. A reload builds a new one and swaps one pointer, so
// a query sees either all old data or all new data, and a file that cannot be read changes
// nothing. The documents of a library are also read again when their files are replaced. The
// next request waits for that, unless a POST changed has already triggered it.
package builtin
