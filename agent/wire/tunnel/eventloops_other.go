//go:build !linux

package tunnel

// eventLoops exist on Linux only: here each tunnel has its goroutines.
type eventLoops struct{}

func (*eventLoops) addTunnel(*Group, *Tunnel, *Config) bool { return false }

func (*eventLoops) close() {}
