// Package sandbox confines a program with Linux's Landlock, which needs no privileges. See ADR 0083.
package sandbox

// The first versions of Landlock's ABI that offer each restriction.
const (
	ABIFiles      = 2 // Version 1 is not used, because it forbids every rename to another directory.
	ABITruncation = 3
	ABIPorts      = 4
	ABISignals    = 6 // also abstract Unix sockets
	ABISockets    = 9 // Unix sockets that have a path
)

// Rules says what a program and its descendants may do. A path includes everything below it. Paths that do not exist are skipped.
type Rules struct {
	ABI int // at least ABIFiles, and at most what Version returns; restrictions of later versions do not apply

	Read    []string // read and execute
	Write   []string // all access
	Shared  []string // create, read and write files, but not list them
	Sockets []string // connect to Unix sockets

	Closed   []Ports // TCP ports, on any host, that it can neither listen on nor connect to
	NoListen []Ports // TCP ports that it can only connect to
	Own      int     // a port that is exempt from Closed
}

// Ports holds the first and last port of a range.
type Ports [2]int
