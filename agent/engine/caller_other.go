//go:build !linux

package engine

import (
	"net/http"
	"net/netip"
)

// FileOwner returns UnknownUser, because only Linux can compare it with the owner of a connection.
func FileOwner(string) int { return UnknownUser }

func isOtherUser(*http.Request, int) bool { return false }

func listenerOwner(netip.AddrPort) int { return UnknownUser }
