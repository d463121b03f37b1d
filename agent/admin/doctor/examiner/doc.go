// Package examiner finds out about a node what package doctor judges.
//
//	Examiner.Examine  the agent runs: own facts, the way to the others and back
//	Offline           it does not: configuration, data directory, disk, addresses
package examiner
