// Package rules decides which engines may take the new sessions of a document, and which
// nodes may run a task, as operators wrote it down; a Set is for the one or for the other.
// It is pure: it reads what it is given, asks nobody and keeps no clock, so the same rules
// and the same targets give the same answer on every node.
//
// A rule has a pattern of documents, its resource, and a condition on an engine:
//
//	resource: Finance*
//	condition: node.is_central == false && 'fast-disk' in node.tags
//
// Of the rules whose resource fits the document, those of the lowest priority number
// decide, and all of them have to hold. So two rules of the same priority narrow each
// other, and one that is for a few documents goes before one that is for all when its
// number is lower. Where no rule fits, every engine is allowed. For tasks the resource is a
// pattern of their names, and the same holds for nodes.
//
// Conditions are written in the language of github.com/expr-lang/expr and see a Target,
// by the names in its tags, and the function within(address, network). The functions
// that read the clock are not there: what a rule allows changes with the rules and the
// cluster, not with the hour. A condition that cannot be compiled or evaluated is not
// fulfilled, and the error is told: a rule that is broken refuses, it does not let
// sessions go where they must not.
//
// Others read such patterns by this package, too: see Matches, and Overlap and Ignores for files of libraries.
package rules
