// Package excerpt shortens text that is quoted in a message.
package excerpt

import "strings"

// Of returns s if it has at most n bytes. Otherwise it returns the whole characters among the first n bytes, and an ellipsis.
func Of(s string, n int) string {
	if len(s) <= n {
		return s
	}
	return strings.ToValidUTF8(s[:n], "") + "…"
}
