// Package examiner collects the facts about a node that package doctor evaluates.
//
//	Examiner.Examine   with a running agent: local facts, and connections to and from other nodes
//	Offline            without one: configuration, data directory, disk and addresses
package examiner
