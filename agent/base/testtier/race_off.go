//go:build !race

package testtier

// Race reports whether the race detector is compiled in.
const Race = false
