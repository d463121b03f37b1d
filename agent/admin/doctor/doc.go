// Package doctor evaluates facts about a node and produces a report that an operator can act on. It does no I/O: the caller
// collects the Facts.
//
//	running agent     local facts, queries to other nodes --+
//	                                                        +--> Facts --> Judge --> []Line
//	offline command   files, disk, addresses ---------------+
//
// If a fact could not be collected, its check is reported as skipped, with the reason. It is never reported as passed.
package doctor
