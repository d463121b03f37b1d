//go:build !linux

package tunnel

// eventLoops is a stub on systems other than Linux, where every tunnel uses goroutines.
type eventLoops struct{}

func (*eventLoops) addTunnel(*Group, *Tunnel, *Config) bool { return false }

func (*eventLoops) close() {}
