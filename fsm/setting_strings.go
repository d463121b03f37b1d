package fsm

import (
	"net/netip"
	"time"
)

// Text reads a setting by its name. New code uses TextKey.In.
func (v View) Text(key string) string { return TextKey(key).In(v) }

// Bool reads a setting by its name. New code uses BoolKey.In.
func (v View) Bool(key string) bool { return BoolKey(key).In(v) }

// Int reads a setting by its name. New code uses IntKey.In.
func (v View) Int(key string) int64 { return IntKey(key).In(v) }

// Duration reads a setting by its name. New code uses DurationKey.In.
func (v View) Duration(key string) time.Duration { return DurationKey(key).In(v) }

// List reads a setting by its name. New code uses ListKey.In.
func (v View) List(key string) []string { return ListKey(key).In(v) }

// Networks reads a setting by its name. New code uses NetworksKey.In.
func (v View) Networks(key string) []netip.Prefix { return NetworksKey(key).In(v) }
